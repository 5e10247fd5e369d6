package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.store.file.DLedgerMmapFileStore;
import io.openmessaging.storage.dledger.store.file.MmapFile;
import java.io.IOException;
import java.nio.Buffer;
import java.nio.ByteBuffer;
import java.util.concurrent.atomic.AtomicBoolean;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.rules.Seal;
import rmqkit.rules.TornEnd;

/**
 * A power failure can leave only the beginning of the log's last entry. DLedger checks just its header, and copies it to the
 * other brokers, none of which can then become the master. This fix drops it after an unclean stop.
 *
 * <p>A disk can write pages out of order, so it also checks the other entries that may not have been synced.
 */
@Fix
public final class TornEntry implements TornEnd.Log<DLedgerEntry> {
    private final DLedgerMmapFileStore store;

    private TornEntry(DLedgerMmapFileStore store) {
        this.store = store;
    }

    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = "recover")
    static class RecoverWithoutIt {
        @Advice.OnMethodExit
        static void exit(
                @Advice.This DLedgerMmapFileStore store,
                @Advice.FieldValue("hasRecovered") AtomicBoolean hasRecovered,
                @Advice.FieldValue(value = "ledgerBeginIndex", readOnly = false) long beginIndex,
                @Advice.FieldValue(value = "committedIndex", readOnly = false) long committedIndex,
                @Advice.FieldValue(value = "committedPos", readOnly = false) long committedPosition) throws IOException {
            if (eraseFirstTorn(store)) {
                beginIndex = -1;
                committedIndex = -1;
                committedPosition = -1;
                hasRecovered.set(false);
                store.recover();
            }
        }
    }

    /** DLedger's recovery then ends before it. */
    public static boolean eraseFirstTorn(DLedgerMmapFileStore store) throws IOException {
        if (store.getLedgerEndIndex() < 0 || !Raft.get().host.wasStoppedUncleanly()) {
            return false;
        }
        DLedgerEntry torn = TornEnd.firstTorn(new TornEntry(store), Raft.get().recovery.syncedPosition()).orElse(null);
        if (torn == null) {
            return false;
        }
        Jvm.say("dropping the end of the log from entry " + torn.getIndex() + ", which was not written completely");
        MmapFile file = Raft.get().log.findMappedFileByOffset(torn.getPos());
        file.getFileChannel().write(ByteBuffer.allocate(torn.getSize()), torn.getPos() - file.getFileFromOffset());
        file.getFileChannel().force(false);
        return true;
    }

    @Override
    public long firstIndex() {
        return store.getLedgerBeginIndex();
    }

    @Override
    public long lastIndex() {
        return store.getLedgerEndIndex();
    }

    @Override
    public DLedgerEntry get(long index) {
        return store.get(index);
    }

    @Override
    public long endOf(DLedgerEntry entry) {
        return entry.getPos() + entry.getSize();
    }

    @Override
    public TornEnd.Message check(DLedgerEntry entry) {
        LogFiles files = Raft.get().files;
        if (files.sealAt(entry.getPos()) == Seal.NONE) {
            return Raft.get().host.check(ByteBuffer.wrap(entry.getBody()));
        }
        // A seal also covers the properties.
        return files.intactAt(entry.getPos()) == null ? TornEnd.Message.DAMAGED : TornEnd.Message.WITHOUT_PROPERTIES;
    }

    @Override
    public ByteBuffer fileUpToEndOf(DLedgerEntry entry) {
        MmapFile file = Raft.get().log.findMappedFileByOffset(entry.getPos());
        ByteBuffer content = file.sliceByteBuffer();
        ((Buffer) content).limit((int) (endOf(entry) - file.getFileFromOffset())); // Java 8 lacks ByteBuffer.limit(int)
        return content;
    }
}
