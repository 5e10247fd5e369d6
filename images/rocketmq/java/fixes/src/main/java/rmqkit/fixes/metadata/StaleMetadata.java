package rmqkit.fixes.metadata;

import io.openmessaging.storage.dledger.AppendFuture;
import io.openmessaging.storage.dledger.MemberState;
import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.protocol.AppendEntryResponse;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.store.file.DLedgerMmapFileStore;
import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import java.io.IOException;
import java.util.Properties;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.store.DispatchRequest;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Leadership;

/**
 * Topics, groups, offsets and settings are not in the Raft log, so a broker can be elected without them (rocketmq #7790,
 * #1440). With this fix, the leader's {@link Recorder} writes them to the log, and {@link Replay} applies them everywhere.
 */
@Fix
public final class StaleMetadata {
    /** For changes that nobody waits for, such as the offsets of most consumers. */
    private static final int RECORD_PAUSE_MS = 250;
    private static final float FOLLOWERS_RESERVE = 0.05f;

    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "load", order = 2)
    static class Load {
        @Advice.OnMethodExit
        static void exit() throws IOException {
            Metadata.get().replay.load();
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "startup", order = 2)
    static class Start {
        @Advice.OnMethodEnter
        static void enter() {
            start();
        }
    }

    @Patch(type = Patch.DLEDGER + "utils.IOUtils", method = "properties2String")
    static class SaveProgress {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) Properties content) {
            if (content.containsKey(DLedgerMmapFileStore.COMMITTED_INDEX_KEY)) {
                Metadata.get().replay.addProgressTo(content);
            }
        }
    }

    @Patch(type = Patch.ROCKETMQ + "broker.dledger.DLedgerRoleChangeHandler", method = "handle")
    static class BeginTerm {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(
                @Advice.Argument(1) MemberState.Role role, @Advice.FieldValue("executorService") ExecutorService roleChanges) {
            if (role != MemberState.Role.LEADER) {
                return false;
            }
            beginTerm(roleChanges);
            return true;
        }
    }

    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "doDispatch")
    static class Apply {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) DispatchRequest message) {
            if (RecordEntry.isRecord(message)) {
                Metadata.get().replay.dispatch(message);
            }
        }
    }

    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "putMessagePositionInfo")
    static class RestartOutdatedQueue {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) DispatchRequest message) {
            Queues.prepareFor(message);
        }
    }

    /** RocketMQ lowers the progress to the ends of the queues, which a starting broker may not have built yet. */
    @Patch(type = Patch.ROCKETMQ + "store.schedule.ScheduleMessageService", method = "correctDelayOffset")
    static class KeepProgressOfDelays {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return !Raft.get().state.isLeader();
        }

        @Advice.OnMethodExit
        static void exit(@Advice.Enter boolean skipped, @Advice.Return(readOnly = false) boolean isLoaded) {
            isLoaded |= skipped;
        }
    }

    /** A new master would read the progress from its file, which is older than the table, and may be impossible to save. */
    @Patch(type = Patch.ROCKETMQ + "store.schedule.ScheduleMessageService", method = "decode")
    static class NoDelaysFromFile {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return Recorder.isBecomingMaster();
        }
    }

    @Patch(type = Patch.ROCKETMQ + "store.dledger.DLedgerCommitLog", method = {"asyncPutMessage", "asyncPutMessages"})
    static class TopicBeforeMessage {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) MessageExt message) {
            recordTopicOf(message);
        }
    }

    /** A broker that is elected again can still be the master of its last term, with the offsets of that time. */
    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "handleAppend", order = 2)
    static class NoMessageBeforeTerm {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return !Recorder.serving().isPresent();
        }

        @Advice.OnMethodExit
        static void exit(@Advice.Enter boolean skipped, @Advice.Return(readOnly = false) CompletableFuture<AppendEntryResponse> answer) {
            if (skipped) {
                answer = refusal(DLedgerResponseCode.LEADER_NOT_READY);
            }
        }
    }

    /** DLedger's own client could append any bytes, and so a record. RocketMQ does not use this request. */
    @Patch(type = Patch.DLEDGER + "DLedgerRpcNettyService", method = "handleAppend")
    static class NoEntriesFromClients {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return true;
        }

        @Advice.OnMethodExit
        static void exit(@Advice.Return(readOnly = false) CompletableFuture<AppendEntryResponse> answer) {
            answer = refusal(DLedgerResponseCode.UNSUPPORTED);
        }
    }

    /** "Full" means 90 %. Without records, there would be no master from which consumers could drain the backlog. */
    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = {"appendAsLeader", "appendAsFollower"}, order = 2)
    static class RecordsOnFullDisk {
        @Advice.OnMethodEnter
        static boolean enter(
                @Advice.Argument(0) DLedgerEntry entry, @Advice.FieldValue(value = "isDiskFull", readOnly = false) boolean isFull) {
            if (isFull && RecordEntry.isRecord(entry)) {
                isFull = false;
                return true;
            }
            return false;
        }

        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit(@Advice.Enter boolean wasFull, @Advice.FieldValue(value = "isDiskFull", readOnly = false) boolean isFull) {
            if (wasFull) {
                isFull = true;
            }
        }
    }

    /** Equal disks fill at the same moment. A message that both followers refuse would hold up every later record. */
    @Patch(type = Patch.DLEDGER + "DLedgerConfig", method = "getDiskFullRatio")
    static class LeaderIsFullFirst {
        @Advice.OnMethodExit
        static void exit(@Advice.Return(readOnly = false) float ratio) {
            if (!Raft.get().state.isLeader()) {
                ratio += FOLLOWERS_RESERVE;
            }
        }
    }

    /** An idle leader tells its followers only once a second what is committed. */
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher", method = "doCommit")
    static class AnnounceRecordAtOnce {
        @Advice.OnMethodEnter
        static void enter(@Advice.FieldValue(value = "lastPushCommitTimeMs", readOnly = false) long toldAtMs) {
            long dispatchedAtMs = Metadata.get().replay.dispatchedAtMs;
            if (toldAtMs <= dispatchedAtMs && dispatchedAtMs < DLedgerUtils.elapsed(0)) {
                toldAtMs = 0;
            }
        }
    }

    /** Nothing can be appended once a handover has begun. */
    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "handleLeadershipTransfer")
    static class RecordLastOffsets {
        @Advice.OnMethodEnter
        static void enter() {
            recordChanges();
        }
    }

    public static void start() {
        Metadata.get().replay.saveProgress();
        Metadata.get().stockCopy.start();
        Metadata.get().unread.start();
        Jvm.repeat("rmqkit-metadata", RECORD_PAUSE_MS, StaleMetadata::recordChanges);
    }

    public static void recordChanges() {
        try {
            Recorder.serving().ifPresent(recorder -> {
                recorder.record();
                recorder.writeSnapshotIfDue();
            });
        } catch (NotCommittedException e) {
            // A handover has begun, or the term has ended. If this broker still leads, its next call finds the same changes.
        }
    }

    public static void beginTerm(ExecutorService roleChanges) {
        Leadership leadership = Raft.get().leadership;
        roleChanges.submit(() -> {
            Recorder.becomeMaster(leadership);
            return null;
        });
    }

    /** A transactional message names its topic in a property. */
    public static void recordTopicOf(MessageExt message) {
        Recorder.serving().ifPresent(recorder -> {
            recorder.recordTopic(message.getTopic());
            recorder.recordTopic(message.getProperty(MessageConst.PROPERTY_REAL_TOPIC));
        });
    }

    public static CompletableFuture<AppendEntryResponse> refusal(DLedgerResponseCode code) {
        AppendEntryResponse answer = new AppendEntryResponse();
        answer.setCode(code.getCode());
        return AppendFuture.newCompletedFuture(-1, answer);
    }
}
