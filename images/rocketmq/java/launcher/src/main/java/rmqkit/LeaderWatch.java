package rmqkit;

import io.openmessaging.storage.dledger.DLedgerConfig;
import io.openmessaging.storage.dledger.DLedgerLeaderElector;
import io.openmessaging.storage.dledger.DLedgerServer;
import io.openmessaging.storage.dledger.MemberState;
import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import java.io.IOException;
import java.lang.reflect.Field;
import java.net.ConnectException;
import java.net.InetSocketAddress;
import java.net.Socket;

/**
 * Tells a leader that has ended from one that is slow, and lets followers wait longer for a slow one.
 *
 * <p>On a busy machine, a healthy leader stalls for longer than three of the shortest heartbeats. But the kernel still
 * accepts connections for it, and refuses them for a leader that has ended.
 */
final class LeaderWatch implements Runnable {
    private static final int MISSED_IF_ENDED = 3;
    /** A little over 2 s, so that a follower does not depose a leader that still has stock timing. */
    private static final int MISSED_IF_SILENT = 11;

    private final DLedgerConfig config;
    private final MemberState raft;
    private final DLedgerLeaderElector elector;
    private final Field heardAt;

    LeaderWatch(DLedgerServer dledger) throws NoSuchFieldException {
        config = dledger.getdLedgerConfig();
        raft = dledger.getMemberState();
        elector = dledger.getdLedgerLeaderElector();
        heardAt = Internals.field(DLedgerLeaderElector.class, "lastLeaderHeartBeatTime");
    }

    @Override
    public void run() {
        int heartbeatMs = config.getHeartBeatTimeIntervalMs();
        try {
            while (true) {
                // Brokers log every connection, so a leader that sends heartbeats is not asked.
                long silentMs = DLedgerUtils.elapsed(heardAt.getLong(elector));
                boolean ended = raft.isFollower() && silentMs > 2 * heartbeatMs && hasEnded(raft.getLeaderId());
                // The elector reads this before each step. A candidate waits as long after a peer has refused its vote.
                config.setMaxHeartBeatLeak(ended || raft.isCandidate() ? MISSED_IF_ENDED : MISSED_IF_SILENT);
                Thread.sleep(heartbeatMs / 2);
            }
        } catch (IllegalAccessException | InterruptedException e) {
            throw new IllegalStateException(e);
        }
    }

    private boolean hasEnded(String leader) {
        if (leader == null) {
            return true;
        }
        String address = raft.getPeerAddr(leader);
        int colon = address.lastIndexOf(':');
        int port = Integer.parseInt(address.substring(colon + 1));
        try (Socket socket = new Socket()) {
            socket.connect(new InetSocketAddress(address.substring(0, colon), port), config.getHeartBeatTimeIntervalMs());
            return false;
        } catch (IOException e) {
            return e instanceof ConnectException;
        }
    }
}
