package rmqkit.fixes.metadata;

import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;

/**
 * A part of {@link StaleMetadata}, for a group in which some brokers lack the fixes. RocketMQ's own copy of the tables runs
 * only until this broker has a snapshot from its leader.
 */
public final class StockCopy {
    public static final String WANTS_SNAPSHOT = "rmqkitWantsSnapshot";
    private static final int PAUSE_MS = 1000;

    private boolean wasNeeded;
    private long askedTerm = -1;

    @Patch(type = Patch.ROCKETMQ + "broker.slave.SlaveSynchronize", method = "syncAll")
    static class NotOnRocketMqsTimer {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return !Thread.holdsLock(StockCopy.class);
        }
    }

    /** This broker may have been elected while it waited for the answer. RocketMQ logs the exception. */
    @Patch(
        type = Patch.ROCKETMQ + "broker.out.BrokerOuterAPI",
        method = {"getAllTopicConfig", "getAllConsumerOffset", "getAllDelayOffset", "getAllSubscriptionGroupConfig"})
    static class DropLateAnswer {
        @Advice.OnMethodExit
        static void exit() {
            if (!isNeeded()) {
                throw new IllegalStateException("this broker no longer needs a copy");
            }
        }
    }

    /** RocketMQ copies only the file, which the next checkpoint would overwrite with the old table. */
    @Patch(type = Patch.ROCKETMQ + "broker.slave.SlaveSynchronize", method = "syncDelayOffset")
    static class LoadDelays {
        @Advice.OnMethodExit
        static void exit() {
            if (isNeeded()) {
                Broker.get().store.getScheduleMessageService().load();
            }
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "updateCommittedIndex", order = 2)
    static class AfterLeadersRequest {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) long term) {
            Metadata.get().replay.applied.matches(term);
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "handleTakeLeadership")
    static class CopyBeforeHandover {
        @Advice.OnMethodEnter
        static void enter() {
            copyIfNeeded();
        }
    }

    /** Waits one round, in which a new leader's snapshot usually arrives. */
    void start() {
        Jvm.repeat("rmqkit-copy", PAUSE_MS, () -> {
            if (wasNeeded) {
                copyIfNeeded();
            }
            wasNeeded = isNeeded();
        });
    }

    public static void copyIfNeeded() {
        String master = isNeeded() ? Broker.get().findMaster() : null;
        if (master == null) {
            return;
        }
        synchronized (StockCopy.class) {
            Metadata.get().stockCopy.askForSnapshot(master);
            Broker.get().controller.getSlaveSynchronize().syncAll();
            for (Table table : Table.values()) {
                table.touched().addRecorded();
            }
        }
    }

    /** A broker that has just got the fixes has passed over its leader's snapshot. Other leaders see an ordinary request. */
    private void askForSnapshot(String master) {
        long term = Raft.get().state.currTerm();
        if (Metadata.get().replay.applied.snapshotTerm() >= 0 || askedTerm == term) {
            return;
        }
        RemotingCommand request = RemotingCommand.createRequestCommand(RequestCode.GET_ALL_DELAY_OFFSET, null);
        request.addExtField(WANTS_SNAPSHOT, "true");
        if (Broker.get().ask(master, request).getCode() == ResponseCode.SUCCESS) {
            askedTerm = term;
        }
    }

    public static boolean isNeeded() {
        return Raft.get().state.isFollower() && Metadata.get().replay.applied.needsCopy(Raft.get().state.currTerm(), Raft.get().state.getLedgerEndIndex() < 0);
    }
}
