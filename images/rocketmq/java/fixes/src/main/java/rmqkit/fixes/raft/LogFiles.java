package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.store.file.MmapFile;
import io.openmessaging.storage.dledger.store.file.MmapFileList;
import io.openmessaging.storage.dledger.store.file.SelectMmapBufferResult;
import java.io.File;
import java.io.IOException;
import java.nio.Buffer;
import java.nio.ByteBuffer;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.function.Function;
import rmqkit.fixes.SyncedFiles;
import rmqkit.rules.Batch;
import rmqkit.rules.Seal;
import rmqkit.rules.Slot;
import rmqkit.rules.TornEnd;

/** Reads the log and its index without trusting either, and overwrites parts of them. */
public final class LogFiles {
    private final Raft raft;
    private final Set<Path> unsynced = new ConcurrentSkipListSet<>();

    LogFiles(Raft raft) {
        this.raft = raft;
    }

    /** The buffer has the rest of the file from the position on. The result is null if no file has that position. */
    static <T> T read(MmapFileList files, long position, Function<ByteBuffer, T> reader) {
        boolean exists = position >= files.getMinOffset() && position < files.getMaxWrotePosition();
        SelectMmapBufferResult rest = exists ? files.getData(position) : null;
        try {
            return rest == null ? null : reader.apply(rest.getByteBuffer());
        } finally {
            SelectMmapBufferResult.release(rest);
        }
    }

    /** DLedger destroys expired files some time before it takes them off its list. */
    public long start() {
        for (MmapFile file : raft.log.getMappedFiles()) {
            if (file.isAvailable()) {
                return file.getFileFromOffset() + file.getStartPosition();
            }
        }
        return 0;
    }

    /** Whether the log has this entry, and it is not {@link #sound}. DLedger's first index can lag behind an expiry. */
    boolean isDamaged(long index) {
        if (!raft.has(index) || sound(index) != null) {
            return false;
        }
        Slot first = intactAt(start());
        return first == null || first.index <= index;
    }

    public long nextFileAfter(long position) {
        int fileBytes = raft.log.getMappedFileSize();
        return position - position % fileBytes + fileBytes;
    }

    /** What the index says about an entry, or null. */
    Slot unit(long index) {
        return read(raft.entries.getIndexFileList(), index * Slot.UNIT_BYTES, unit -> Slot.ofUnit(unit, index));
    }

    /** Null unless an intact entry for this position of the log begins at byte {@code at} of the buffer. */
    public Slot intactIn(ByteBuffer file, int at, long position) {
        Slot entry = Slot.ofHeader(file, at, position);
        if (entry == null) {
            return null;
        }
        long seal = Seal.stored(file, at);
        if (seal != Seal.NONE) {
            return seal == Seal.of(file, at, entry.size) ? entry : null;
        }
        ByteBuffer body = file.duplicate();
        ((Buffer) body).limit(at + entry.size).position(at + Slot.HEADER_BYTES); // Java 8 lacks ByteBuffer.limit(int)
        return raft.host.check(body.slice()) == TornEnd.Message.DAMAGED ? null : entry;
    }

    public Slot headerAt(long position) {
        return read(raft.log, position, file -> Slot.ofHeader(file, 0, position));
    }

    public Slot intactAt(long position) {
        return read(raft.log, position, file -> intactIn(file, 0, position));
    }

    /** Null unless the entry is intact, and the index agrees with it. */
    public Slot sound(long index) {
        Slot unit = unit(index);
        return unit != null && unit.equals(intactAt(unit.position)) ? unit : null;
    }

    /** The intact entry with this index at this position, whose unit may be damaged. {@code previous} can be null. */
    Slot provenAt(long position, long index, Slot previous) {
        Slot entry = intactAt(position);
        if (entry == null || entry.index != index) {
            return null;
        }
        // Nothing protects the term of an entry without a seal.
        Slot unit = unit(index);
        boolean isOutvoted = unit != null && previous != null && unit.term == previous.term && entry.term != unit.term;
        return isOutvoted && sealAt(position) == Seal.NONE ? null : entry;
    }

    long sealAt(long position) {
        Long seal = read(raft.log, position, file -> file.limit() < Slot.HEADER_BYTES ? null : Seal.stored(file, 0));
        return seal == null ? Seal.NONE : seal;
    }

    /** Counts the bytes of the intact entries with which the buffer begins, and stops when they would fill a batch. */
    public int intactBytes(ByteBuffer file, long position) {
        int bytes = 0;
        while (bytes < Batch.MOST_BYTES) {
            Slot entry = intactIn(file, bytes, position + bytes);
            if (entry == null) {
                break;
            }
            bytes += entry.size;
        }
        return bytes;
    }

    public boolean isFillerAt(long position) {
        int bytesLeft = (int) (nextFileAfter(position) - position);
        return Boolean.TRUE.equals(read(raft.log, position, file -> Slot.isFiller(file, 0, bytesLeft)));
    }

    void writeFiller(long position) throws IOException {
        write(raft.log, position, ByteBuffer.wrap(Slot.filler((int) (nextFileAfter(position) - position))));
    }

    void writeUnit(Slot entry) throws IOException {
        write(raft.entries.getIndexFileList(), entry.index * Slot.UNIT_BYTES, ByteBuffer.wrap(entry.toUnit()));
    }

    /** Does nothing if the file is gone. Only Raft's threads may call this, because an interrupt closes the file. */
    void write(MmapFileList files, long position, ByteBuffer content) throws IOException {
        boolean exists = position >= files.getMinOffset() && position < files.getMaxWrotePosition();
        MmapFile file = exists ? files.findMappedFileByOffset(position) : null;
        if (file == null || !file.hold()) {
            return;
        }
        File path = new File(file.getFileName());
        long modified = path.lastModified();
        try {
            for (long at = position - file.getFileFromOffset(); content.hasRemaining(); ) {
                at += file.getFileChannel().write(content, at);
            }
        } finally {
            file.release();
        }
        if (file != files.getLastMappedFile()) {
            boolean unused = path.setLastModified(modified); // a repair must not delay the file's expiry
        }
        unsynced.add(Paths.get(file.getFileName()));
    }

    /** Puts what {@link #write} has changed on the disk. */
    void sync() throws IOException {
        List<Path> files = new ArrayList<>(unsynced);
        unsynced.removeAll(files);
        for (Path file : files) {
            SyncedFiles.syncFiles(Collections.singletonList(file));
        }
    }
}
