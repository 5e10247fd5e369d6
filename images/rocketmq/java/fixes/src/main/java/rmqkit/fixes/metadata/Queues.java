package rmqkit.fixes.metadata;

import java.io.File;
import java.util.Collections;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import org.apache.rocketmq.common.UtilAll;
import org.apache.rocketmq.store.ConsumeQueue;
import org.apache.rocketmq.store.DispatchRequest;
import rmqkit.fixes.broker.Broker;
import rmqkit.rules.QueueEnd;

/** Makes the consume queues follow the log. Only the thread that dispatches the log may call these methods. */
public final class Queues {
    private Queues() {
    }

    /** The names have the form of RocketMQ's table of ends: TOPIC-ID. */
    static Set<String> names() {
        Set<String> names = new HashSet<>();
        Broker.get().store.getConsumeQueueTable().forEach((topic, queues) -> queues.keySet().forEach(id -> names.add(topic + "-" + id)));
        return names;
    }

    static String topicOf(String name) {
        return name.substring(0, name.lastIndexOf('-'));
    }

    /** RocketMQ pads a new queue up to its first message. */
    public static void prepareFor(DispatchRequest message) {
        QueueEnd end = endOf(message.getTopic(), message.getQueueId());
        if (end.isOutdatedByMessage(message.getConsumeQueueOffset(), message.getCommitLogOffset(), Broker.get().store.getMinPhyOffset())) {
            delete(message.getTopic(), message.getQueueId());
        }
    }

    static void endAt(String name, long offset) {
        String topic = topicOf(name);
        int id = Integer.parseInt(name.substring(topic.length() + 1));
        if (!endOf(topic, id).isOutdatedBySnapshot(offset, Broker.get().store.getMinPhyOffset())) {
            return;
        }
        delete(topic, id);
        if (offset > 0) {
            // A stand-in for the last message. Not at position 0, where DLedger would read the log's first file.
            DispatchRequest expired = new DispatchRequest(topic, id, 1, 1, 0, 0, offset - 1, null, null, 0, 0, null);
            ConsumeQueue queue = Broker.get().store.findConsumeQueue(topic, id);
            queue.putMessagePositionInfoWrapper(expired, false);
            queue.setMinLogicOffset(offset * ConsumeQueue.CQ_STORE_UNIT_SIZE);
        }
    }

    static void deleteAllOf(String topic) {
        Map<Integer, ConsumeQueue> queues = Broker.get().store.getConsumeQueueTable().remove(topic);
        for (ConsumeQueue queue : queues == null ? Collections.<ConsumeQueue>emptyList() : queues.values()) {
            queue.destroy();
        }
        UtilAll.deleteFile(folderOf(topic));
    }

    private static void delete(String topic, int id) {
        ConsumeQueue queue = Broker.get().store.getConsumeQueue(topic, id);
        if (queue != null) {
            Broker.get().store.getConsumeQueueTable().get(topic).remove(id);
            queue.destroy();
            // RocketMQ leaves a file that a consumer is reading, and the next queue would find its entries.
            UtilAll.deleteFile(new File(folderOf(topic), String.valueOf(id)));
        }
    }

    private static File folderOf(String topic) {
        return Broker.get().storeFolder().resolve("consumequeue").resolve(topic).toFile();
    }

    private static QueueEnd endOf(String topic, int id) {
        ConsumeQueue queue = Broker.get().store.getConsumeQueue(topic, id);
        return queue == null ? new QueueEnd(0, -1) : new QueueEnd(queue.getMaxOffsetInQueue(), queue.getMaxPhysicOffset());
    }
}
