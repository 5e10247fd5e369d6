package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.ShutdownAbleThread;
import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import java.util.Collection;
import java.util.Map;
import java.util.concurrent.ConcurrentMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.locks.LockSupport;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Patch;
import rmqkit.rules.Replication;

/** A part of {@link SlowReplication}: DLedger's threads look for work every millisecond. Now they are woken when there is some. */
public final class Polling {
    /** How often a thread looks at its timeouts. */
    public static final long IDLE_NS = TimeUnit.MILLISECONDS.toNanos(20);

    private static final Hidden HANDLER = Hidden.field(Patch.DLEDGER + "DLedgerEntryPusher", "entryHandler");
    private static final Hidden CHECKER = Hidden.field(Patch.DLEDGER + "DLedgerEntryPusher", "quorumAckChecker");

    /** Stores a follower's entries. */
    public final ShutdownAbleThread handler;
    /** Commits a leader's entries, and acknowledges them. */
    public final ShutdownAbleThread checker;
    private final Raft raft;

    /** DLedger's latch can lose a wake-up. */
    @Patch(type = Patch.DLEDGER + "ShutdownAbleThread", method = "waitForRunning")
    static class Sleep {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.This Thread thread, @Advice.FieldValue("hasNotified") AtomicBoolean isWoken) {
            Polling polling = Raft.get().polling;
            if (thread != polling.handler && thread != polling.checker) {
                return false;
            }
            if (!isWoken.get()) {
                LockSupport.parkNanos(IDLE_NS);
            }
            isWoken.set(false);
            return true;
        }
    }

    @Patch(type = Patch.DLEDGER + "ShutdownAbleThread", method = "wakeup")
    static class Wake {
        @Advice.OnMethodExit
        static void exit(@Advice.This Thread thread) {
            if (thread != Thread.currentThread()) {
                LockSupport.unpark(thread);
            }
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "waitAck")
    static class AfterAppend {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) DLedgerEntry entry) {
            Raft.get().polling.afterAppend(entry.getIndex());
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "updatePeerWaterMark", order = 1)
    static class AfterCount {
        @Advice.OnMethodExit
        static void exit(
                @Advice.Argument(0) long term, @Advice.FieldValue("peerWaterMarksByTerm") Map<Long, ConcurrentMap<String, Long>> counts) {
            Map<String, Long> ofTerm = counts.get(term);
            if (ofTerm != null) {
                Raft.get().polling.wakeIfMajority(ofTerm.values());
            }
        }
    }

    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = "updateCommittedIndex", order = 1)
    static class AfterCommit {
        @Advice.OnMethodEnter
        static long enter() {
            return Raft.get().entries.getCommittedIndex();
        }

        @Advice.OnMethodExit
        static void exit(@Advice.Enter long before) {
            if (Raft.get().entries.getCommittedIndex() > before) {
                Raft.get().polling.afterCommit();
            }
        }
    }

    Polling(Raft raft) {
        this.raft = raft;
        handler = (ShutdownAbleThread) HANDLER.get(raft.pusher);
        checker = (ShutdownAbleThread) CHECKER.get(raft.pusher);
    }

    public void afterCommit() {
        raft.host.onCommit();
        if (Thread.currentThread() == checker) {
            checker.wakeup(); // if nobody waits for the last entry, it would sleep before it acknowledges the earlier ones
        }
    }

    public void afterAppend(long index) {
        raft.replication.noticeEntry();
        if (index <= raft.entries.getCommittedIndex()) {
            raft.pusher.completeResponseFuture(index); // it was committed before anybody waited for it
        }
    }

    public void wakeIfMajority(Collection<Long> lastIndexes) {
        if (Replication.majorityHas(raft.entries.getCommittedIndex() + 1, lastIndexes)) {
            checker.wakeup();
        }
    }
}
