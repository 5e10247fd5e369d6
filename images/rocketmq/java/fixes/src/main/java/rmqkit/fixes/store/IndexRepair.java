package rmqkit.fixes.store;

import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.File;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.ByteBuffer;
import java.nio.channels.Channels;
import java.nio.file.Files;
import java.nio.file.Path;
import rmqkit.QueueRepair;

/**
 * Cuts the index of ids and keys at a position of the log, before which it is on disk. RocketMQ deletes its newest file after
 * an unclean stop, which can cover twenty million messages.
 *
 * <p>A file has a header, a table of slots, and entries in the order of the log, counted from 1 (IndexFile). Each slot names
 * the newest entry with its hash, and each entry the previous one.
 */
final class IndexRepair {
    private static final int HEADER_BYTES = 40;
    private static final int ENTRY_BYTES = 20;
    private static final int BUFFER_BYTES = 1 << 16;

    private final int slots;
    private final int capacity;

    IndexRepair(int slots, int capacity) {
        this.slots = slots;
        this.capacity = capacity;
    }

    void cut(Path folder, long position) throws IOException {
        File[] files = QueueRepair.sortedFiles(folder.toFile());
        for (int last = files.length - 1; last >= 0 && !keepsEntries(files[last], position); last--) {
            Files.delete(files[last].toPath());
        }
    }

    private boolean keepsEntries(File path, long position) throws IOException {
        long entriesAt = HEADER_BYTES + (long) slots * Integer.BYTES;
        if (path.length() < entriesAt + (long) capacity * ENTRY_BYTES) {
            return false;
        }
        try (RandomAccessFile file = new RandomAccessFile(path, "rw")) {
            long beginMs = file.readLong();
            file.readLong();
            long beginPosition = file.readLong();
            file.seek(entriesAt + ENTRY_BYTES);
            DataInputStream entries =
                new DataInputStream(new BufferedInputStream(Channels.newInputStream(file.getChannel()), BUFFER_BYTES));
            ByteBuffer table = ByteBuffer.allocate(slots * Integer.BYTES);
            int usedSlots = 0;
            int count = 1;
            long endPosition = 1; // an entry that was never written has 0
            long endMs = beginMs;
            for (; count < capacity; count++) {
                int slotAt = Math.floorMod(entries.readInt(), slots) * Integer.BYTES;
                long messageAt = entries.readLong();
                int seconds = entries.readInt();
                entries.readInt();
                if (messageAt < endPosition || messageAt >= position) {
                    break;
                }
                if (table.getInt(slotAt) == 0) {
                    usedSlots++;
                }
                table.putInt(slotAt, count);
                endPosition = messageAt;
                // The first entry of a file counts from the end of the previous file.
                endMs = beginMs + (count == 1 ? 0 : seconds) * 1000L + 999;
            }
            if (count == 1) {
                return false;
            }
            ByteBuffer header = ByteBuffer.allocate(HEADER_BYTES);
            header.putLong(beginMs).putLong(endMs).putLong(beginPosition).putLong(endPosition).putInt(usedSlots).putInt(count);
            file.seek(0);
            file.write(header.array());
            file.write(table.array());
            return true;
        }
    }
}
