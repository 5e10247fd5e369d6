package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.store.file.DLedgerMmapFileStore;
import io.openmessaging.storage.dledger.store.file.MmapFile;
import java.io.IOException;
import java.nio.ByteBuffer;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.SyncedFiles;
import rmqkit.rules.Replication;

/**
 * A follower truncates whatever a leader asks for, and only moves a pointer, so the entries return at its next start. With
 * this fix, it keeps committed entries, and erases the others on disk before it answers.
 */
@Fix
public final class UnsafeTruncation {
    private static final String KIND = "log-diverged";
    private static final int BLOCK_BYTES = 64 * 1024;

    private final Raft raft;
    /** Entries that arrive after a comparison can cause one harmless request. The leader then compares again. */
    private int refusalsInRow;

    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = "truncate")
    static class Truncate {
        @Advice.OnMethodEnter
        static long enter(@Advice.Argument(0) DLedgerEntry entry, @Advice.Argument(2) String leader) {
            Raft.get().truncation.refuseIfCommitted(entry, leader);
            return Raft.get().log.getMaxWrotePosition();
        }

        @Advice.OnMethodExit
        static void exit(@Advice.Enter long formerEnd) {
            Raft.get().truncation.eraseUntil(formerEnd);
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "updateCommittedIndex", order = 4)
    static class AfterLeadersRequest {
        @Advice.OnMethodExit
        static void exit() {
            Raft.get().truncation.forgetRefusals();
        }
    }

    UnsafeTruncation(Raft raft) {
        this.raft = raft;
    }

    public void refuseIfCommitted(DLedgerEntry entry, String leader) {
        DLedgerMmapFileStore own = raft.entries;
        long index = entry.getIndex();
        boolean hasIt = index >= own.getLedgerBeginIndex() && index <= own.getLedgerEndIndex() && entry.equals(own.get(index));
        if (!Replication.truncatesCommitted(own.getLedgerBeginIndex(), own.getCommittedIndex(), index, hasIt)) {
            return;
        }
        String cause = raft.state.getSelfId() + " has committed messages that its leader " + leader
            + " lacks, and refuses to delete them";
        refusalsInRow++;
        if (refusalsInRow > 1) {
            raft.waits(KIND, cause, "The logs have diverged");
        }
        throw new IllegalStateException(cause);
    }

    public void forgetRefusals() {
        if (refusalsInRow > 0) {
            refusalsInRow = 0;
            raft.waitsNoLonger(KIND);
        }
    }

    /** DLedger has deleted the later files. */
    public void eraseUntil(long formerEnd) {
        try {
            synchronized (raft.state) { // nothing may be appended meanwhile
                MmapFile last = raft.log.getLastMappedFile();
                long end = Math.min(formerEnd - last.getFileFromOffset(), last.getFileSize());
                for (long at = last.getWrotePosition(); at < end; ) {
                    at += last.getFileChannel().write(ByteBuffer.allocate((int) Math.min(BLOCK_BYTES, end - at)), at);
                }
            }
            SyncedFiles.syncFiles(raft.logFilesFrom(raft.log.getMaxWrotePosition() - 1));
        } catch (IOException e) {
            Jvm.halt("cannot truncate the log", e);
        }
    }
}
