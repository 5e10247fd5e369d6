package rmqkit.fixes.broker;

import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.Properties;
import java.util.concurrent.locks.LockSupport;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.broker.BrokerController;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.remoting.RemotingClient;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.store.CommitLog;
import org.apache.rocketmq.store.DefaultMessageStore;
import org.apache.rocketmq.store.DispatchRequest;
import org.apache.rocketmq.store.config.FlushDiskType;
import org.apache.rocketmq.store.dledger.DLedgerCommitLog;
import rmqkit.QueueRepair;
import rmqkit.fixes.Agent;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.raft.Host;
import rmqkit.fixes.raft.Polling;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Stall;
import rmqkit.rules.TornEnd;

/** This JVM's broker: the parts of RocketMQ that the fixes use. It is the host of {@link Raft}. */
public final class Broker implements Host {
    private static final int REQUEST_TIMEOUT_MS = 3000;
    private static final Hidden CLIENT = Hidden.field(Patch.ROCKETMQ + "broker.out.BrokerOuterAPI", "remotingClient");
    private static final Hidden DISPATCHER = Hidden.field(Patch.ROCKETMQ + "store.DefaultMessageStore", "reputMessageService");
    private static final Hidden DISPATCHED = Hidden.field(Patch.ROCKETMQ + "store.DefaultMessageStore$ReputMessageService", "reputFromOffset");

    /** Set before the broker's threads start, as is its store. */
    private static Broker current;

    public final BrokerController controller;
    public DefaultMessageStore store;
    public volatile boolean isStopping;
    private final Stall dispatching = new Stall();
    /** The thread that puts committed messages into the queues, while it waits for one. */
    private volatile Thread idleDispatcher;

    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "initialize")
    static class RememberController {
        @Advice.OnMethodEnter
        static void enter(@Advice.This BrokerController starting) throws IOException {
            open(starting);
        }
    }

    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "load", order = 1)
    static class RememberStore {
        @Advice.OnMethodEnter
        static void enter(@Advice.This DefaultMessageStore loading) {
            get().store = loading;
            Raft.open(((DLedgerCommitLog) loading.getCommitLog()).getdLedgerServer(), get());
        }
    }

    private Broker(BrokerController controller) {
        this.controller = controller;
    }

    public static void open(BrokerController starting) throws IOException {
        current = new Broker(starting);
        String fixes = Agent.fixNames();
        current.show("rmqkitFixes", fixes);
        current.showRepairs(0);
        Jvm.say("fixes: " + fixes.replace(",", ", "));
    }

    public static Broker get() {
        return current;
    }

    public Path storeFolder() {
        return Paths.get(store.getMessageStoreConfig().getStorePathRootDir());
    }

    /** All keys of broker.conf, also those that RocketMQ does not know. */
    public Properties settings() {
        return MixAll.string2Properties(controller.getConfiguration().getAllConfigsFormatString().replace("\\", "\\\\"));
    }

    /** "mqadmin getBrokerConfig" and "rmqkit status" read these keys. */
    public void show(String key, String value) {
        Properties shown = new Properties();
        shown.setProperty(key, value);
        controller.getConfiguration().registerConfig(shown);
    }

    /** For a follower. Asks the NameServers, and returns the master's address for clients, or null. */
    public String findMaster() {
        controller.registerBrokerAll(false, false, true);
        return controller.getSlaveSynchronize().getMasterAddr();
    }

    /** Sends a request to another broker. If that fails, the answer says why. */
    public RemotingCommand ask(String address, RemotingCommand request) {
        try {
            return ((RemotingClient) CLIENT.get(controller.getBrokerOuterAPI())).invokeSync(address, request, REQUEST_TIMEOUT_MS);
        } catch (RemotingException | InterruptedException e) {
            return RemotingCommand.createResponseCommand(ResponseCode.SERVICE_NOT_AVAILABLE, e.toString());
        }
    }

    /** For the thread that dispatches the log. */
    public void awaitCommit() {
        idleDispatcher = Thread.currentThread();
        if (store.dispatchBehindBytes() <= 0) {
            LockSupport.parkNanos(Polling.IDLE_NS);
        }
        idleDispatcher = null;
    }

    @Override
    public void onCommit() {
        LockSupport.unpark(idleDispatcher);
    }

    @Override
    public boolean syncsEntries() {
        return store.getMessageStoreConfig().getFlushDiskType() == FlushDiskType.SYNC_FLUSH;
    }

    @Override
    public boolean wasStoppedUncleanly() {
        return Files.exists(storeFolder().resolve("abort"));
    }

    @Override
    public OptionalLong syncedPosition() throws IOException {
        boolean exists = Files.exists(QueueRepair.checkpointOf(storeFolder()));
        return exists ? OptionalLong.of(QueueRepair.checkpoint(storeFolder())) : OptionalLong.empty();
    }

    @Override
    public TornEnd.Message check(ByteBuffer body) {
        // RocketMQ would allocate whatever size a damaged message claims.
        if (body.limit() < 2 * Integer.BYTES || body.getInt(0) != body.limit() || body.getInt(Integer.BYTES) != CommitLog.MESSAGE_MAGIC_CODE) {
            return TornEnd.Message.DAMAGED;
        }
        DispatchRequest message = store.getCommitLog().checkMessageAndReturnSize(body, true, true);
        if (!message.isSuccess()) {
            return TornEnd.Message.DAMAGED;
        }
        return message.getPropertiesMap() == null ? TornEnd.Message.WITHOUT_PROPERTIES : TornEnd.Message.WITH_PROPERTIES;
    }

    @Override
    public Optional<String> obstacle() {
        if (isStopping) {
            return Optional.of("it is stopping");
        }
        Raft raft = Raft.get();
        long end = store.getMaxPhyOffset();
        if (dispatching.isStuck(dispatchedPosition(), end, raft.state.isLeader(), System.nanoTime())) {
            return Optional.of("it cannot put messages into their queues");
        }
        try {
            FileChannel.open(raft.folder()).close();
        } catch (IOException e) { // without a free descriptor, it cannot accept a client either
            return Optional.of("it cannot open a file: " + e.getMessage());
        }
        // As DLedger's getDiskFullRatio, but without the reserve that the fixes give a follower.
        double limit = Math.min(raft.server.getDLedgerConfig().getDiskSpaceRatioToForceClean() + 0.05, 0.95);
        boolean isFull = DLedgerUtils.getDiskPartitionSpaceUsedPercent(raft.folder().toString()) > limit;
        // RocketMQ's own flag follows the disk only every ten seconds, and stays set until it is less than 85% full.
        return isFull || !store.getRunningFlags().isWriteable() ? Optional.of("its disk is full") : Optional.empty();
    }

    private long dispatchedPosition() {
        return (Long) DISPATCHED.get(DISPATCHER.get(store));
    }

    @Override
    public void showWaiting(String text) {
        show("rmqkitWaiting", text);
    }

    @Override
    public void showRepairs(int count) {
        show("rmqkitRepairs", Integer.toString(count));
    }
}
