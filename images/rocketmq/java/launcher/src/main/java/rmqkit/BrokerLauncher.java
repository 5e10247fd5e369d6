package rmqkit;

import io.openmessaging.storage.dledger.DLedgerServer;
import java.util.Properties;
import org.apache.rocketmq.broker.BrokerController;
import org.apache.rocketmq.broker.BrokerStartup;
import org.apache.rocketmq.store.DefaultMessageStore;
import org.apache.rocketmq.store.dledger.DLedgerCommitLog;

/**
 * Starts a broker whose group recovers from a failed leader sooner than RocketMQ allows. For Controller mode, see MasterWatch.
 *
 * <p>The system property rmqkit.heartbeatMs is the interval of DLedger's heartbeats; followers elect a new leader after
 * three missed ones (but see LeaderWatch). No key of broker.conf reaches that setting. The rest of the broker is
 * RocketMQ's own.
 *
 * <p>After a fast election, RocketMQ's copying of topics and offsets would be the longest wait of all. So MetadataCopier
 * copies them about as often as heartbeats are sent.
 *
 * <p>Classes that moved between RocketMQ 4 and 5 are never named here, so that one source compiles against both.
 */
public final class BrokerLauncher {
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
        Runnable heartbeats = heartbeatMs <= ElectionTiming.FAST_HEARTBEAT_MS ? watch.shortenHeartbeats() : () -> { };
        daemon(watch).start();
        BrokerStartup.start(broker);
        daemon(heartbeats).start();
        MetadataCopier.startIfNeeded(broker, null, heartbeatMs);
    }

    private static void startWithDLedger(BrokerController broker, int heartbeatMs) throws ReflectiveOperationException {
        DLedgerServer dledger =
            ((DLedgerCommitLog) ((DefaultMessageStore) broker.getMessageStore()).getCommitLog()).getdLedgerServer();
        ElectionTiming.install(dledger, heartbeatMs);
        BrokerStartup.start(broker);
        MetadataCopier.startIfNeeded(broker, dledger.getMemberState(), heartbeatMs);
    }

    static Thread daemon(Runnable work) {
        Thread thread = new Thread(work, "rmqkit");
        thread.setDaemon(true);
        return thread;
    }
}
