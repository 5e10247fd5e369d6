package rmqkit.fixes.raft;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.MappedByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardOpenOption;
import java.util.OptionalLong;

/**
 * A part of {@link ShortenedLog}: a file that notes how far the log has been synced. It is mapped and not synced itself, so it
 * costs no time. After a kill it is exact, and after a power failure it may be too low, which is safe.
 */
public final class SyncedEnd {
    /** The position, and its complement. */
    private static final int BYTES = 2 * Long.BYTES;

    private final Raft raft;
    /** Null with ASYNC_FLUSH. */
    private MappedByteBuffer note;
    /** Odd during a truncation. */
    private long truncations;

    SyncedEnd(Raft raft) {
        this.raft = raft;
    }

    private Path file() {
        return raft.folder().resolve("rmqkit.synced");
    }

    OptionalLong read() throws IOException {
        ByteBuffer content = ByteBuffer.wrap(Files.exists(file()) ? Files.readAllBytes(file()) : new byte[0]);
        boolean isIntact = content.limit() == BYTES && content.getLong(0) == ~content.getLong(Long.BYTES);
        return isIntact ? OptionalLong.of(content.getLong(0)) : OptionalLong.empty();
    }

    /** The log must be synced up to the position. */
    synchronized void open(long position) throws IOException {
        if (!raft.host.syncsEntries()) {
            Files.deleteIfExists(file());
            return;
        }
        Files.createDirectories(raft.folder());
        try (FileChannel channel = FileChannel.open(file(), StandardOpenOption.CREATE, StandardOpenOption.READ, StandardOpenOption.WRITE)) {
            channel.truncate(BYTES).write(ByteBuffer.allocate(BYTES)); // a full disk fails here, and not at a write to memory
            note = channel.map(FileChannel.MapMode.READ_WRITE, 0, BYTES);
        }
        write(position);
        note.force();
    }

    private void write(long position) {
        note.putLong(0, position).putLong(Long.BYTES, ~position);
    }

    /** Call this before the end of the log is read, and pass the result to {@link #raise}. */
    synchronized long beginSync() {
        return truncations;
    }

    synchronized void raise(long position, long truncationsBefore) {
        if (note != null && truncations == truncationsBefore && truncations % 2 == 0) {
            write(position);
        }
    }

    public synchronized void beginTruncation(long position) {
        truncations++;
        if (note != null && position < note.getLong(0)) {
            write(position);
            note.force();
        }
    }

    public synchronized void endTruncation() {
        truncations++;
    }
}
