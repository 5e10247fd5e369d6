package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.MemberState;
import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.exception.DLedgerException;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.rules.NextEntry;

/**
 * An entry that does not fit into a file closes it with a filler. If a crash or a disk error then loses the entry, the brokers
 * disagree on where the next one goes. A follower writes it to the wrong place, refuses it, and does that again and again.
 * With this fix, it adds or drops the filler, as its leader's log has it.
 */
@Fix
public final class StrayFiller {
    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = "appendAsFollower", order = 3)
    static class FollowLeader {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) DLedgerEntry entry, @Advice.Argument(1) long term, @Advice.Argument(2) String leader) {
            if (entry.getPos() != Raft.get().log.getMaxWrotePosition()) {
                makeRoom(entry, term, leader);
            }
        }
    }

    public static void makeRoom(DLedgerEntry entry, long term, String leader) {
        MemberState state = Raft.get().state;
        synchronized (state) {
            long lastIndex = Raft.get().entries.getLedgerEndIndex();
            boolean isNext = state.isFollower() && term == state.currTerm() && entry.getIndex() == lastIndex + 1;
            if (!isNext || lastIndex < 0) {
                return; // DLedger decides
            }
            DLedgerEntry last = Raft.get().entries.get(lastIndex);
            long logEnd = Raft.get().log.getMaxWrotePosition();
            switch (NextEntry.at(entry.getPos(), last.getPos() + last.getSize(), logEnd, Raft.get().log.getMappedFileSize())) {
                case FITS:
                    break;
                case FILL_FILE:
                    Raft.get().log.preAppend((int) (entry.getPos() - logEnd)); // asks for more room than a file gives
                    break;
                case DROP_FILLER:
                    Raft.get().entries.truncate(last, term, leader);
                    break;
                case REFUSE:
                    throw new DLedgerException(DLedgerResponseCode.DISK_ERROR,
                        "the leader's entry is at " + entry.getPos() + ", but this log ends at " + logEnd
                            + "; mappedFileSizeCommitLog must be the same on all brokers");
            }
        }
    }
}
