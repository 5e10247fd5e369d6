package rmqkit;

import io.openmessaging.storage.dledger.DLedgerConfig;
import io.openmessaging.storage.dledger.DLedgerServer;
import io.openmessaging.storage.dledger.MemberState;
import java.util.Map;
import java.util.Properties;
import java.util.function.Consumer;
import org.apache.rocketmq.broker.BrokerController;
import org.apache.rocketmq.broker.BrokerStartup;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.store.DefaultMessageStore;
import org.apache.rocketmq.store.config.BrokerRole;
import org.apache.rocketmq.store.dledger.DLedgerCommitLog;

/**
 * Starts a broker whose group recovers from a failed leader sooner than RocketMQ allows. For Controller mode, see MasterWatch.
 *
 * <p>The system property rmqkit.heartbeatMs is the interval of DLedger's heartbeats; followers elect a new leader after
 * three missed ones (but see LeaderWatch). No key of broker.conf reaches that setting. The rest of the broker is
 * RocketMQ's own.
 *
 * <p>Followers copy topics, subscription groups and consumer offsets from their leader every ten seconds, and learn its
 * address only when they register with a NameServer. After a fast election that would be the longest wait of all, so this
 * class does both about as often as heartbeats are sent.
 *
 * <p>Classes that moved between RocketMQ 4 and 5 are never named here, so that one source compiles against both.
 */
public final class BrokerLauncher {
    private static final int FAST_HEARTBEAT_MS = 200;
    private static final int REGISTER_EVERY = 5;
    private static final int LONGEST_REGISTRATION_MS = 1000;

    private final BrokerController broker;
    private final int heartbeatMs;
    /** These two are null in Controller mode. */
    private final MemberState raft;
    private final ElectorRequests requests;

    private BrokerLauncher(BrokerController broker, MemberState raft, ElectorRequests requests, int heartbeatMs) {
        this.broker = broker;
        this.raft = raft;
        this.requests = requests;
        this.heartbeatMs = heartbeatMs;
    }

    public static void main(String[] args) {
        try {
            start(args);
        } catch (Throwable e) {
            // Threads of the half-started broker would keep the process alive.
            e.printStackTrace();
            System.exit(1);
        }
    }

    private static void start(String[] args) throws ReflectiveOperationException {
        int heartbeatMs = Integer.getInteger("rmqkit.heartbeatMs");
        // The store exists after this call, and the election has not begun.
        BrokerController broker = BrokerStartup.createBrokerController(args);
        if (!(broker.getMessageStore() instanceof DefaultMessageStore)) {
            throw new IllegalArgumentException("a timing profile does not go with messageStorePlugIn: use stock timing");
        }
        // A new leader must not wait behind a registration with a NameServer that is frozen.
        broker.getBrokerConfig().setRegisterBrokerTimeoutMills(LONGEST_REGISTRATION_MS);
        // Shown by "mqadmin getBrokerConfig" and by rmqkit's status.
        Properties shown = new Properties();
        shown.setProperty("heartBeatTimeIntervalMs", String.valueOf(heartbeatMs));
        broker.getConfiguration().registerConfig(shown);
        if (broker.getMessageStoreConfig().isEnableDLegerCommitLog()) {
            startWithDLedger(broker, heartbeatMs);
        } else {
            startWithControllers(broker, heartbeatMs);
        }
    }

    private static void startWithControllers(BrokerController broker, int heartbeatMs) throws ReflectiveOperationException {
        MasterWatch watch = new MasterWatch(broker, heartbeatMs);
        Runnable heartbeats = heartbeatMs <= FAST_HEARTBEAT_MS ? watch.shortenHeartbeats() : () -> { };
        daemon(watch).start();
        BrokerStartup.start(broker);
        daemon(heartbeats).start();
        daemon(new BrokerLauncher(broker, null, null, heartbeatMs)::run).start();
    }

    private static void startWithDLedger(BrokerController broker, int heartbeatMs) throws ReflectiveOperationException {
        DLedgerServer dledger =
            ((DLedgerCommitLog) ((DefaultMessageStore) broker.getMessageStore()).getCommitLog()).getdLedgerServer();
        configure(dledger.getdLedgerConfig(), heartbeatMs);
        ElectorRequests requests = ElectorRequests.install(dledger);
        if (heartbeatMs <= FAST_HEARTBEAT_MS) {
            daemon(new LeaderWatch(dledger)).start();
        }
        BrokerStartup.start(broker);
        daemon(new BrokerLauncher(broker, dledger.getMemberState(), requests, heartbeatMs)::run).start();
    }

    /** DLedger's own values are 2000, 300 and 1000. Candidates never wait longer than that for their next vote. */
    private static void configure(DLedgerConfig config, int heartbeatMs) {
        config.setHeartBeatTimeIntervalMs(heartbeatMs);
        config.setMinVoteIntervalMs(Math.min(heartbeatMs / 4, 300));
        config.setMaxVoteIntervalMs(Math.min(heartbeatMs, 1000));
    }

    static Thread daemon(Runnable work) {
        Thread thread = new Thread(work, "rmqkit");
        thread.setDaemon(true);
        return thread;
    }

    private void run() {
        for (long round = 0; ; round++) {
            if (raft != null && !raft.isCandidate()) {
                requests.reset();
            }
            try {
                if (raft != null && (round % REGISTER_EVERY == 0 || leader() == null && follows())) {
                    register();
                }
                copy();
            } catch (Exception e) {
                // The leader has gone: the next round asks who leads now. Controllers announce that by themselves.
                if (raft != null) {
                    broker.getSlaveSynchronize().setMasterAddr(null);
                }
            }
            try {
                // Ten thousand topics are copied as seldom as RocketMQ itself does it.
                Thread.sleep(heartbeatMs + Math.min(broker.getTopicConfigManager().getTopicConfigTable().size(), 10_000));
            } catch (InterruptedException e) {
                return;
            }
        }
    }

    private String leader() {
        return broker.getSlaveSynchronize().getMasterAddr();
    }

    private boolean follows() {
        return (raft == null || raft.isFollower()) && broker.getMessageStoreConfig().getBrokerRole() == BrokerRole.SLAVE;
    }

    private boolean follows(String leader) {
        return follows() && leader.equals(leader());
    }

    /** Not before the broker has taken the role that Raft gave it: it would register with the id of the last one. */
    private void register() {
        boolean leads = raft.isLeader() && broker.getBrokerConfig().getBrokerId() == MixAll.MASTER_ID;
        if (leads || follows()) {
            broker.registerBrokerAll(true, false, true);
        }
    }

    /**
     * As SlaveSynchronize does, but what has not changed is left alone, and no topic is missing for a moment. A broker that
     * was elected while it asked, or that has a new leader, keeps what it has.
     */
    private void copy() throws Exception {
        String leader = leader();
        if (leader == null || leader.equals(broker.getBrokerAddr()) || !follows()) {
            return;
        }
        with(broker.getBrokerOuterAPI().getAllTopicConfig(leader), theirs -> with(broker.getTopicConfigManager(), own -> {
            if (follows(leader) && !own.getDataVersion().equals(theirs.getDataVersion())) {
                replace(own.getTopicConfigTable(), theirs.getTopicConfigTable());
                own.getDataVersion().assignNewOne(theirs.getDataVersion());
                own.persist();
            }
        }));
        with(broker.getBrokerOuterAPI().getAllSubscriptionGroupConfig(leader),
            theirs -> with(broker.getSubscriptionGroupManager(), own -> {
                if (follows(leader) && !own.getDataVersion().equals(theirs.getDataVersion())) {
                    replace(own.getSubscriptionGroupTable(), theirs.getSubscriptionGroupTable());
                    own.getDataVersion().assignNewOne(theirs.getDataVersion());
                    own.persist();
                }
            }));
        with(broker.getBrokerOuterAPI().getAllConsumerOffset(leader), theirs -> {
            if (follows(leader)) {
                broker.getConsumerOffsetManager().getOffsetTable().putAll(theirs.getOffsetTable());
            }
        });
    }

    /** Gives a value a name without naming its class. */
    private static <T> void with(T value, Consumer<T> use) {
        use.accept(value);
    }

    private static <K, V> void replace(Map<K, V> own, Map<K, V> theirs) {
        own.putAll(theirs);
        own.keySet().retainAll(theirs.keySet());
    }
}
