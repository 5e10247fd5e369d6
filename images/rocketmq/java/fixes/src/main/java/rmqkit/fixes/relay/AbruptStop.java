package rmqkit.fixes.relay;

import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.NoHandover;
import rmqkit.fixes.raft.Raft;

/**
 * After a master has stopped, its clients reach no broker until they ask for their routes. With this fix, it stays until then,
 * and passes their requests on.
 */
@Fix
public final class AbruptStop {
    /** Clients ask every 30 s, and the NameServers need a moment to learn of the successor. */
    private static final long ROUTE_AGE_NS = TimeUnit.SECONDS.toNanos(Integer.getInteger("rmqkit.drainSeconds", 33));
    private static final int PAUSE_MS = 50;
    private static final int PAUSES_FOR_STEP_DOWN = 10;

    /** The open connections that have used this broker as their master. */
    final AtomicInteger clients = new AtomicInteger();
    /** An earlier process with this address may have been the master until this one started. */
    private volatile long wasMasterAtNs = System.nanoTime();

    /** The handover has the order 0. */
    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "shutdown", order = 1)
    static class Stay {
        @Advice.OnMethodEnter
        static void enter() throws InterruptedException {
            Relay.get().drain.stayForClients();
        }
    }

    @Patch(type = Patch.DLEDGER + "MemberState", method = "changeToCandidate")
    static class NoteEndOfLeadership {
        @Advice.OnMethodEnter
        static void enter() {
            Relay.get().drain.noteRole();
        }
    }

    public void noteRole() {
        if (Raft.get().state.isLeader()) {
            wasMasterAtNs = System.nanoTime();
        }
    }

    public void stayForClients() throws InterruptedException {
        Relay relay = Relay.get();
        Broker.get().isStopping = true;
        if (!relay.isStarted || clients.get() == 0) {
            return;
        }
        // A successor can win with the third broker's vote before this one hears of it.
        for (int pauses = 0; pauses < PAUSES_FOR_STEP_DOWN && Raft.get().state.isLeader(); pauses++) {
            Thread.sleep(PAUSE_MS);
        }
        if (!isNeeded()) {
            return;
        }
        Jvm.say("this broker passes its clients' requests on until they know the new master, for up to "
            + TimeUnit.NANOSECONDS.toSeconds(ROUTE_AGE_NS) + " s");
        long hadLeaderAtNs = System.nanoTime();
        while (isNeeded() && System.nanoTime() - hadLeaderAtNs < Relay.HOLD_NS) {
            if (relay.leader() != null) {
                hadLeaderAtNs = System.nanoTime();
            }
            Thread.sleep(PAUSE_MS);
        }
        NoHandover.handOver();
    }

    /** If this broker still leads, or leads again, the others may be stopping, too. */
    private boolean isNeeded() {
        return clients.get() > 0 && System.nanoTime() - wasMasterAtNs < ROUTE_AGE_NS && !Raft.get().state.isLeader();
    }
}
