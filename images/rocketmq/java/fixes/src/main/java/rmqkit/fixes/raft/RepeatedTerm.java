package rmqkit.fixes.raft;

import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Patch;
import rmqkit.rules.Elections;

/**
 * A part of {@link IgnoredSyncFlush}. A leader sends entries while it flushes them, so after a power failure a follower can have
 * more than it has. If it led the same term again, as DLedger allows, that follower's longer log could later win against
 * acknowledged entries.
 */
public final class RepeatedTerm {
    /** The term in which this broker may have led before it started, or -1. */
    public long usedTerm = -1;

    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "startup")
    static class Start {
        @Advice.OnMethodEnter
        static void enter() {
            Raft raft = Raft.get();
            raft.repeatedTerm.usedTerm = Elections.usedTerm(raft.state.currTerm(), raft.entries.getLedgerEndIndex() < 0);
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "changeRoleToLeader", order = 1)
    static class NewTermAfterRestart {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) long term) {
            if (term != Raft.get().repeatedTerm.usedTerm) {
                return false;
            }
            Raft.get().campaign(term);
            return true;
        }
    }
}
