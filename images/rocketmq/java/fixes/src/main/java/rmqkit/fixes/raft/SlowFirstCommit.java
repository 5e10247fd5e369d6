package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import rmqkit.fixes.Patch;
import rmqkit.fixes.Substitute;
import rmqkit.rules.Leadership;

/**
 * A part of {@link SlowReplication}. A new leader's first comparison often overtakes its first heartbeat, and is refused. DLedger
 * then pauses for half a second, in which the group has no master.
 */
public final class SlowFirstCommit {
    private static final long PAUSE_MS = 50;

    @Substitute(of = DLedgerUtils.class, in = Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher")
    public static class AskAgainSoon {
        public static void sleep(long pauseMs) {
            Leadership leadership = Raft.get().leadership;
            boolean hasBegun = leadership == null || Raft.get().entries.getCommittedIndex() >= leadership.firstIndex;
            DLedgerUtils.sleep(hasBegun ? pauseMs : Math.min(pauseMs, PAUSE_MS));
        }
    }
}
