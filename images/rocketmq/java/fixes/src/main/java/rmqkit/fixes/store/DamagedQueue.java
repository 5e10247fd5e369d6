package rmqkit.fixes.store;

import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.topic.TopicValidator;
import org.apache.rocketmq.store.ConsumeQueue;
import org.apache.rocketmq.store.GetMessageResult;
import org.apache.rocketmq.store.GetMessageStatus;
import org.apache.rocketmq.store.MessageFilter;
import org.apache.rocketmq.store.SelectMappedBufferResult;
import org.apache.rocketmq.store.schedule.ScheduleMessageService;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * RocketMQ trusts its consume queues, so a damaged entry hides its message, or delivers other bytes. With this fix, a consumer
 * never gets past an entry that does not lead to its own intact message, and the {@link QueueMender} writes it again.
 */
@Fix
public final class DamagedQueue {
    private static final int PAUSE_MS = 250;
    private static final int LOOKS_FOR_REPAIR = 20;
    private static final long LOOK_PAUSE_NS = TimeUnit.MILLISECONDS.toNanos(50);
    private static final DamagedQueue CURRENT = new DamagedQueue();

    /** An offset at which a reader was stopped, for each such queue. */
    private final Map<ConsumeQueue, Long> suspects = new ConcurrentHashMap<>();

    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "startup", order = 6)
    static class Start {
        @Advice.OnMethodExit
        static void exit() {
            get().start();
        }
    }

    /** With null, the client gets SYSTEM_ERROR, and asks for the same offset again. */
    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "getMessage")
    static class Pull {
        @Advice.OnMethodExit(onThrowable = RuntimeException.class)
        static void exit(
                @Advice.Argument(1) String topic,
                @Advice.Argument(2) int queueId,
                @Advice.Argument(3) long offset,
                @Advice.Argument(5) MessageFilter filter,
                @Advice.Return(readOnly = false) GetMessageResult result,
                @Advice.Thrown RuntimeException error) {
            if (error != null) { // for example, an entry has a negative size
                get().suspect(topic, queueId, offset);
            } else if (result != null) {
                result = get().verifiedPartOf(result, topic, queueId, offset, filter);
            }
        }
    }

    /** After an exception, RocketMQ tries the same offset ten seconds later. */
    @Patch(type = Patch.ROCKETMQ + "store.schedule.ScheduleMessageService$DeliverDelayedMessageTimerTask", method = "executeOnTimeup")
    static class DeliverDelayed {
        @Advice.OnMethodEnter
        static void enter(@Advice.FieldValue("delayLevel") int level, @Advice.FieldValue("offset") long offset) {
            get().requireDueMessages(level, offset);
        }
    }

    public static DamagedQueue get() {
        return CURRENT;
    }

    public void start() {
        Jvm.repeat("rmqkit-queues", PAUSE_MS, () -> suspects.forEach((queue, offset) -> {
            suspects.remove(queue);
            QueueMender.mend(queue, offset);
        }));
    }

    public void suspect(String topic, int queueId, long offset) {
        ConsumeQueue queue = Broker.get().store.getConsumeQueue(topic, queueId);
        if (queue != null) {
            suspects.put(queue, offset);
        }
    }

    /** Also verifies the entries that a filter has passed over. Returns null if the first one stays wrong. */
    public GetMessageResult verifiedPartOf(GetMessageResult result, String topic, int queueId, long offset, MessageFilter filter) {
        GetMessageStatus status = result.getStatus();
        boolean hasRead = status == GetMessageStatus.FOUND || status == GetMessageStatus.NO_MATCHED_MESSAGE || status == GetMessageStatus.MESSAGE_WAS_REMOVING;
        ConsumeQueue queue = hasRead ? Broker.get().store.getConsumeQueue(topic, queueId) : null;
        if (queue == null) {
            return result;
        }
        Set<Long> verified = new HashSet<>();
        for (long next = offset; next < result.getNextBeginOffset(); next++) {
            QueueEntry entry = QueueEntry.at(queue, next);
            if (entry == null) {
                continue; // it has just expired
            }
            boolean wasRead = filter == null || queue.isExtAddr(entry.tag) || filter.isMatchedByConsumeQueue(entry.tag, null);
            if (!(wasRead ? entry.isRight() : entry.hasRightTag())) {
                suspects.put(queue, next);
                GetMessageResult part = keep(result, verified, next);
                return next > offset || awaitRepair(queue, next) ? part : null;
            }
            verified.add(entry.position);
        }
        return result;
    }

    /** The client then pulls again at once, and sees no error. */
    private boolean awaitRepair(ConsumeQueue queue, long offset) {
        for (int look = 0; look < LOOKS_FOR_REPAIR; look++) {
            LockSupport.parkNanos(LOOK_PAUSE_NS);
            QueueEntry entry = QueueEntry.at(queue, offset);
            if (entry == null || entry.isRight()) {
                return true;
            }
        }
        return false;
    }

    private static GetMessageResult keep(GetMessageResult whole, Set<Long> verified, long nextOffset) {
        GetMessageResult part = new GetMessageResult();
        for (SelectMappedBufferResult message : whole.getMessageMapedList()) {
            if (verified.remove(message.getStartOffset())) {
                part.addMessage(message);
            } else {
                message.release();
            }
        }
        part.setStatus(part.getMessageCount() > 0 ? GetMessageStatus.FOUND : GetMessageStatus.NO_MATCHED_MESSAGE);
        part.setNextBeginOffset(nextOffset);
        part.setMinOffset(whole.getMinOffset());
        part.setMaxOffset(whole.getMaxOffset());
        return part;
    }

    public void requireDueMessages(int level, long offset) {
        ConsumeQueue queue = Broker.get().store.getConsumeQueue(TopicValidator.RMQ_SYS_SCHEDULE_TOPIC, ScheduleMessageService.delayLevel2QueueId(level));
        for (long next = offset; queue != null && next < queue.rollNextFile(offset); next++) {
            QueueEntry entry = QueueEntry.at(queue, next);
            if (entry != null && !entry.isRight()) {
                suspects.put(queue, next);
                throw new IllegalStateException("the delayed message " + next + " of level " + level + " is damaged, and waits for its repair");
            }
            if (entry == null || entry.dueAtMs() > System.currentTimeMillis()) {
                return;
            }
        }
    }
}
