package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.DLedgerConfig;
import io.openmessaging.storage.dledger.store.file.DefaultMmapFile;
import io.openmessaging.storage.dledger.store.file.MmapFile;
import io.openmessaging.storage.dledger.store.file.MmapFileList;
import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import java.io.File;
import java.io.IOException;
import java.io.RandomAccessFile;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.OptionalLong;
import rmqkit.fixes.Jvm;
import rmqkit.rules.Slot;

/**
 * A part of {@link ShortenedLog}. Before DLedger recovers the log, this restores what it looks at: the files, and the headers of
 * the entries, which the index repeats. The {@link Scrubber} gets the lost content later, when the other replicas can be asked.
 */
final class Skeleton {
    /** DLedger reads only the last files. */
    private static final int RECOVERED_FILES = 3;

    private final Raft raft;

    Skeleton(Raft raft) {
        this.raft = raft;
    }

    void extendShortFiles() throws IOException {
        DLedgerConfig config = raft.server.getDLedgerConfig();
        extendFilesIn(config.getDataStorePath(), config.getMappedFileSizeForEntryData());
        extendFilesIn(config.getIndexStorePath(), config.getMappedFileSizeForEntryIndex());
    }

    private static void extendFilesIn(String folder, int bytes) throws IOException {
        File[] shortFiles = new File(folder).listFiles(file -> file.isFile() && file.length() < bytes);
        for (File path : shortFiles == null ? new File[0] : shortFiles) {
            try (RandomAccessFile file = new RandomAccessFile(path, "rw")) {
                file.setLength(bytes);
            }
        }
    }

    /** DLedger itself builds the end of the index again, and all of it if it has no file. */
    void addMissingFiles(OptionalLong formerStart) throws IOException {
        MmapFileList index = raft.entries.getIndexFileList();
        Slot first = raft.files.intactAt(raft.log.getMinOffset());
        if (!index.getMappedFiles().isEmpty()) {
            long firstUnit = first == null ? Long.MAX_VALUE : first.index * Slot.UNIT_BYTES;
            addFiles(index, firstUnit - firstUnit % index.getMappedFileSize());
        }
        // A follower that has just skipped what its leader has let expire has no units for those entries.
        Slot previous = first == null ? null : raft.files.unit(first.index - 1);
        boolean hasSkipped = first != null && (previous == null || raft.files.nextFileAfter(previous.position) != first.position);
        boolean isKnown = formerStart.isPresent() && !hasSkipped && unitAt(formerStart.getAsLong()) != null;
        addFiles(raft.log, isKnown ? formerStart.getAsLong() : Long.MAX_VALUE);
    }

    /** Adds empty files from the position on, and between the others. */
    private static void addFiles(MmapFileList list, long from) throws IOException {
        List<MmapFile> files = list.getMappedFiles();
        int bytes = list.getMappedFileSize();
        long start = Math.min(from, files.get(0).getFileFromOffset());
        for (int number = 0; number < files.size(); number++, start += bytes) {
            MmapFile next = files.get(number);
            if (next.getFileFromOffset() - start < bytes) {
                continue;
            }
            File path = new File(new File(next.getFileName()).getParent(), DLedgerUtils.offset2FileName(start));
            Jvm.say(path + " is missing");
            MmapFile file = new DefaultMmapFile(path.getPath(), bytes);
            file.setWrotePosition(bytes);
            file.setFlushedPosition(bytes);
            file.setCommittedPosition(bytes);
            boolean unused = path.setLastModified(next.getLastModifiedTimestamp()); // it expires with the next one
            files.add(number, file);
        }
    }

    /** What the index says about the entry at this position, or null. */
    private Slot unitAt(long position) {
        MmapFileList index = raft.entries.getIndexFileList();
        long last = index.getMaxWrotePosition() / Slot.UNIT_BYTES - 1;
        Slot unit = raft.files.unit(Slot.search(position, index.getMinOffset() / Slot.UNIT_BYTES, last, raft.files::unit));
        return unit != null && unit.position == position ? unit : null;
    }

    /** What follows the {@code synced} position may have been torn by a power failure, and is left to DLedger. */
    void restoreHeaders(long synced) throws IOException {
        List<MmapFile> files = raft.log.getMappedFiles();
        int firstRecovered = Math.max(files.size() - RECOVERED_FILES, 0);
        for (MmapFile file : files.subList(0, firstRecovered)) {
            Slot first = firstOf(file);
            if (first != null && !first.equals(Slot.ofHeader(file.sliceByteBuffer(), 0, first.position))) {
                restore(first.index, first.index + 1);
            }
        }
        Slot first = firstOf(files.get(firstRecovered));
        if (first != null) {
            walk(first, Math.min(synced, raft.log.getMaxWrotePosition()));
        }
        raft.files.sync();
    }

    /** DLedger takes the index of the log's first entry from such a header. */
    private Slot firstOf(MmapFile file) {
        long position = file.getFileFromOffset();
        Slot header = Slot.ofHeader(file.sliceByteBuffer(), 0, position);
        if (header != null && header.equals(raft.files.unit(header.index))) {
            return header;
        }
        Slot unit = unitAt(position);
        return unit == null ? raft.files.intactAt(position) : unit;
    }

    /** Damage that no intact header follows is left alone. DLedger loses nothing if it cuts there. */
    private void walk(Slot first, long end) throws IOException {
        long index = first.index;
        long firstBroken = index;
        Slot previous = null;
        for (long position = first.position; position < end; ) {
            Slot unit = raft.files.unit(index);
            Slot entry = raft.files.headerAt(position);
            if (entry != null && !entry.equals(unit)) {
                entry = raft.files.provenAt(position, index, previous);
                if (entry != null) {
                    raft.files.writeUnit(entry);
                }
            }
            if (entry != null) {
                restore(firstBroken, index);
                firstBroken = index + 1;
            } else if (unit != null && unit.position == position) {
                entry = unit;
            } else if (raft.files.isFillerAt(position)) {
                position = raft.files.nextFileAfter(position);
                continue;
            } else if (unit != null && unit.position == raft.files.nextFileAfter(position)) {
                raft.files.writeFiller(position);
                position = unit.position;
                continue;
            } else {
                return;
            }
            previous = entry;
            position = entry.end();
            index++;
        }
    }

    /** Writes the headers of these entries, without the last one, as the index has them. */
    private void restore(long first, long until) throws IOException {
        if (first == until) {
            return;
        }
        for (long index = first; index < until; index++) {
            Slot unit = raft.files.unit(index);
            raft.files.write(raft.log, unit.position, ByteBuffer.wrap(unit.toHeader(raft.files.sealAt(unit.position))));
        }
        raft.damage.suspectPosition(raft.files.unit(first).position);
        raft.repaired("the headers of its log from entry " + first + " to " + (until - 1));
    }
}
