package rmqkit.simulator;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.stream.LongStream;

/** Damages what one machine has synced, and remembers the entries that it had until it has repaired them. */
final class Damage {
    private enum Kind { BIT_IN_LOG, SECTOR_IN_LOG, BIT_IN_INDEX, SECTOR_IN_INDEX, MISSING_FILE, SHORT_FILE }

    private static final int UNIT_BYTES = 32;

    private final Run run;
    private final Machine machine;
    private final List<DLedgerEntry> everSynced = new ArrayList<>();
    /** By their index. Empty while the store is sound. */
    private final Map<Long, DLedgerEntry> beforeDamage = new HashMap<>();

    Damage(Run run, Machine machine) {
        this.run = run;
        this.machine = machine;
    }

    void inflict() throws IOException {
        Life life = machine.life;
        Path folder = machine.raftFolder();
        if (life.replica == null || !machine.disk().mayHave(folder.resolve("checkpoint")) || lasts() || machine.mayBeRefilling()) {
            return;
        }
        // Damage in the last seconds before a power cut looks like a torn write. So the note of the synced end reaches the disk first.
        int synced = (int) life.files.syncAndRead(folder.resolve("rmqkit.synced")).getLong();
        List<DLedgerEntry> entries = entries().stream().filter(entry -> entry != null && entry.getPos() < synced).toList();
        if (entries.isEmpty()) {
            return;
        }
        entries().forEach(entry -> beforeDamage.put(entry.getIndex(), entry));
        everSynced.addAll(entries);
        Random random = run.scheduler.random;
        Kind kind = Kind.values()[random.nextInt(Kind.values().length)];
        switch (kind) {
            case BIT_IN_LOG, SECTOR_IN_LOG -> change("data", Replica.FILE_BYTES, synced, kind == Kind.BIT_IN_LOG);
            case BIT_IN_INDEX, SECTOR_IN_INDEX -> change("index", Replica.INDEX_FILE_BYTES, entries.size() * UNIT_BYTES, kind == Kind.BIT_IN_INDEX);
            case MISSING_FILE, SHORT_FILE -> {
                machine.kill();
                Path file = machine.disk().anyFileIn(folder, random);
                run.trace.note(kind + " " + file);
                machine.disk().shorten(file, kind == Kind.MISSING_FILE ? -1 : random.nextDouble());
            }
        }
    }

    private void change(String folder, int fileBytes, int end, boolean isOneBit) throws IOException {
        Random random = run.scheduler.random;
        int at = random.nextInt(end);
        int start = isOneBit ? at : at - at % Disk.SECTOR_BYTES;
        int bytes = isOneBit ? 1 : Math.min(Disk.SECTOR_BYTES, end - start);
        int bit = 1 << random.nextInt(Byte.SIZE);
        run.trace.note((isOneBit ? "a bit flips" : bytes + " bytes are erased") + " at byte " + start + " of its " + folder);
        Path file = machine.raftFolder().resolve(folder).resolve(DLedgerUtils.offset2FileName(start - start % fileBytes));
        machine.life.files.change(file, start % fileBytes, bytes, old -> isOneBit ? old ^ bit : 0);
    }

    private List<DLedgerEntry> entries() {
        Replica replica = machine.life.replica;
        return LongStream.rangeClosed(0, replica.lastIndex()).mapToObj(replica::entry).toList();
    }

    /** Until the replica has all of its entries on the disk again, and trusts itself. */
    boolean lasts() {
        boolean runs = machine.life != null && machine.life.replica != null;
        if (!beforeDamage.isEmpty() && runs && !machine.mayBeRefilling()
            && entries().stream().allMatch(entry -> entry != null && machine.disk().hasSynced(machine.raftFolder(), entry))) {
            beforeDamage.clear();
        }
        return !beforeDamage.isEmpty();
    }

    boolean hasEverHappened() {
        return !everSynced.isEmpty();
    }

    /** What the replica cannot read at this index because of the damage, or null. */
    DLedgerEntry hiddenEntry(long index) {
        return beforeDamage.get(index);
    }

    boolean mayHaveDestroyed(DLedgerEntry entry) {
        return everSynced.contains(entry);
    }
}
