package rmqkit;

import io.openmessaging.storage.dledger.DLedgerConfig;
import io.openmessaging.storage.dledger.DLedgerServer;
import io.openmessaging.storage.dledger.MemberState;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/** Gives a DLedger server that has not started yet the heartbeats and elections of a timing profile. */
public final class ElectionTiming {
    static final int FAST_HEARTBEAT_MS = 200;

    private ElectionTiming() {
    }

    public static void install(DLedgerServer dledger, int heartbeatMs) throws ReflectiveOperationException {
        configure(dledger.getdLedgerConfig(), heartbeatMs);
        resetAfterElections(ElectorRequests.install(dledger), dledger.getMemberState(), heartbeatMs);
        if (heartbeatMs <= FAST_HEARTBEAT_MS) {
            BrokerLauncher.daemon(new LeaderWatch(dledger)).start();
        }
    }

    /** DLedger's own values are 2000, 300 and 1000. Candidates never wait longer than that for their next vote. */
    private static void configure(DLedgerConfig config, int heartbeatMs) {
        config.setHeartBeatTimeIntervalMs(heartbeatMs);
        config.setMinVoteIntervalMs(Math.min(heartbeatMs / 4, 300));
        config.setMaxVoteIntervalMs(Math.min(heartbeatMs, 1000));
    }

    private static void resetAfterElections(ElectorRequests requests, MemberState raft, int heartbeatMs) {
        Executors.newSingleThreadScheduledExecutor(BrokerLauncher::daemon).scheduleWithFixedDelay(() -> {
            if (!raft.isCandidate()) {
                requests.reset();
            }
        }, 0, heartbeatMs, TimeUnit.MILLISECONDS);
    }
}
