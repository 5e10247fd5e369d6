package rmqkit.rules;

import java.nio.ByteBuffer;

/** A file of a consume queue. An entry has the message's position in the log (8 bytes), its size (4) and the hash of its tag (8). */
public final class QueueFile {
    private static final int ENTRY_BYTES = 20;
    /** The size in the entries before the first message of a queue that does not begin at 0. */
    public static final int FILLER = Integer.MAX_VALUE;

    private QueueFile() {
    }

    /** Whether the first {@code listedBytes} have entries in the order of the log, and the rest of the buffer has none. */
    public static boolean isWhole(ByteBuffer file, int listedBytes, long logEnd) {
        long previousEnd = 0;
        for (int at = 0; at < file.limit(); at += ENTRY_BYTES) {
            long position = file.getLong(at);
            int size = file.getInt(at + Long.BYTES);
            if (at >= listedBytes) {
                return size == 0;
            }
            if (size == FILLER && position == 0 && previousEnd == 0) {
                continue;
            }
            if (size <= 0 || position < previousEnd || position > logEnd - size) {
                return false;
            }
            previousEnd = position + size;
        }
        return true;
    }
}
