package rmqkit.fixes.raft;

import java.util.concurrent.TimeUnit;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.fixes.Substitute;

/**
 * DLedger times its heartbeats, votes and requests by the time of day. A clock that is set back stops them for that long, and
 * one that is set forward ends a term. With this fix, they use a clock that nobody can set. Files still expire by the real one.
 *
 * <p>Code that compares with DLedger's times reads their clock as {@code DLedgerUtils.elapsed(0)}.
 */
@Fix
public final class SteppedClock {
    /** The two clocks agree until one is set, so that the durations in RocketMQ's log stay right. */
    private static final long ORIGIN_MS = System.currentTimeMillis() - TimeUnit.NANOSECONDS.toMillis(System.nanoTime());

    @Substitute(of = System.class, in = {
        Patch.DLEDGER + "DLedgerLeaderElector",
        Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher",
        Patch.DLEDGER + "DLedgerEntryPusher$EntryHandler",
        Patch.DLEDGER + "DLedgerEntryPusher$QuorumAckChecker",
        Patch.DLEDGER + "DLedgerRpcNettyService",
        Patch.DLEDGER + "DLedgerServer",
        Patch.DLEDGER + "TimeoutFuture",
        Patch.DLEDGER + "store.file.DLedgerMmapFileStore",
        Patch.DLEDGER + "store.file.DLedgerMmapFileStore$FlushDataService",
        Patch.DLEDGER + "utils.DLedgerUtils",
        Patch.ROCKETMQ + "remoting.netty.NettyRemotingAbstract",
        Patch.ROCKETMQ + "remoting.netty.NettyRemotingClient",
        Patch.ROCKETMQ + "remoting.netty.ResponseFuture",
    })
    public static class Monotonic {
        public static long currentTimeMillis() {
            return ORIGIN_MS + TimeUnit.NANOSECONDS.toMillis(System.nanoTime());
        }
    }
}
