package rmqkit.driver;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.store.OffsetStore;
import org.apache.rocketmq.client.consumer.store.ReadOffsetType;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** A push consumer of the Java client. It writes a line for each message, and waits for rmqkit to acknowledge it. */
final class Consumer {
    private static final long SETTLED_WITHIN_MS = 2_000;
    private static final long COMMITTED_WITHIN_MS = 1_000;
    private static final long ACK_WITHIN_MINUTES = 10;

    /** A message that rmqkit has not acknowledged yet. */
    private static final class Waiting {
        final CompletableFuture<Boolean> answer = new CompletableFuture<>();
        final MessageQueue queue;
        final long next;

        Waiting(MessageQueue queue, long next) {
            this.queue = queue;
            this.next = next;
        }
    }

    private final String name;
    private final Output output;
    private final DefaultMQPushConsumer consumer;
    private final boolean asking;
    private final AtomicLong tokens = new AtomicLong();
    private final Map<Long, Waiting> open = new ConcurrentHashMap<>();
    /** The offset to commit for each queue. */
    private final Map<MessageQueue, Long> taken = new ConcurrentHashMap<>();
    private volatile boolean closing;

    Consumer(Command command, Output output) throws Exception {
        this.output = output;
        name = command.text("name");
        asking = !command.flag("autoAck");
        consumer = new DefaultMQPushConsumer(command.text("group"));
        consumer.setNamesrvAddr(command.text("namesrv"));
        consumer.setInstanceName(name);
        consumer.setVipChannelEnabled(false);
        consumer.setConsumeFromWhere("last".equals(command.text("from"))
            ? ConsumeFromWhere.CONSUME_FROM_LAST_OFFSET : ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        int threads = (int) command.number("threads");
        consumer.setConsumeThreadMin(threads);
        consumer.setConsumeThreadMax(threads);
        consumer.setHeartbeatBrokerInterval((int) command.number("heartbeatMs"));
        if (command.has("queueMegabytes")) { // the default of 100 for each queue is too much for a small heap
            consumer.setPullThresholdSizeForQueue((int) command.number("queueMegabytes"));
        }
        if (command.has("maxReconsumeTimes")) {
            consumer.setMaxReconsumeTimes((int) command.number("maxReconsumeTimes"));
        }
        for (Command each : command.commands("topics")) {
            consumer.subscribe(each.text("topic"), each.text("expression", "*"));
        }
        listen(command.flag("orderly"));
        consumer.start();
    }

    private void listen(boolean orderly) {
        if (orderly) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                all(messages, context.getMessageQueue().getBrokerName()) ? ConsumeOrderlyStatus.SUCCESS
                    : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) ->
                all(messages, context.getMessageQueue().getBrokerName()) ? ConsumeConcurrentlyStatus.CONSUME_SUCCESS
                    : ConsumeConcurrentlyStatus.RECONSUME_LATER);
        }
    }

    private boolean all(List<MessageExt> messages, String brokerName) {
        boolean good = true;
        for (MessageExt message : messages) {
            good &= one(message, brokerName);
        }
        return good;
    }

    private boolean one(MessageExt message, String brokerName) {
        long token = tokens.incrementAndGet();
        Map<String, Object> line = Messages.line(message, brokerName);
        line.put("event", "message");
        line.put("consumer", name);
        line.put("token", token);
        // A redelivered message comes from another queue than its fields say.
        MessageQueue queue = message.getReconsumeTimes() > 0 ? null
            : new MessageQueue(message.getTopic(), brokerName, message.getQueueId());
        Waiting waiting = new Waiting(queue, message.getQueueOffset() + 1);
        if (asking) {
            open.put(token, waiting);
        } else {
            take(waiting);
        }
        output.write(line);
        if (!asking) {
            return true;
        }
        try {
            return !closing && waiting.answer.get(ACK_WITHIN_MINUTES, TimeUnit.MINUTES);
        } catch (Exception e) {
            return false;
        } finally {
            open.remove(token);
        }
    }

    void ack(List<String> which, boolean success) {
        for (String token : which) {
            Waiting waiting = open.get(Long.valueOf(token));
            if (waiting == null || waiting.answer.isDone()) {
                continue;
            }
            if (success) {
                take(waiting);
            }
            waiting.answer.complete(success);
        }
    }

    private void take(Waiting waiting) {
        if (waiting.queue != null) {
            taken.merge(waiting.queue, waiting.next, Math::max);
        }
    }

    /**
     * Returns whether the client knows the offsets of all acknowledged messages. It learns them after its listener has
     * returned, and commits them when it is closed. Ignores queues that belong to another member now, or that have an earlier
     * message that is not acknowledged.
     */
    private boolean settled() {
        for (Map.Entry<MessageQueue, Long> each : taken.entrySet()) {
            MessageQueue queue = each.getKey();
            boolean held = open.values().stream().anyMatch(
                one -> queue.equals(one.queue) && one.next < each.getValue() && !one.answer.isDone());
            if (!held && consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().containsKey(queue)
                && consumer.getDefaultMQPushConsumerImpl().getOffsetStore()
                    .readOffset(queue, ReadOffsetType.READ_FROM_MEMORY) < each.getValue()) {
                return false;
            }
        }
        return true;
    }

    /**
     * Commits the offsets one at a time. At shutdown the client sends them all at once, and a broker can lose some of them if
     * they are the group's first (rocketmq #10700).
     */
    private void commit() {
        OffsetStore store = consumer.getDefaultMQPushConsumerImpl().getOffsetStore();
        for (MessageQueue queue : consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().keySet()) {
            long offset = store.readOffset(queue, ReadOffsetType.READ_FROM_MEMORY);
            try {
                if (offset >= 0 && !closing) {
                    store.updateConsumeOffsetToBroker(queue, offset, false);
                }
            } catch (InterruptedException e) {
                return;
            } catch (Exception e) {
                System.err.println("could not commit " + queue + "; the client tries again at shutdown: " + e);
            }
        }
    }

    /** Returns this member's queues as {topic, brokerName, queueId}, without those of the retry topic. */
    List<Object> assignment() {
        List<MessageQueue> queues = new ArrayList<>(
            consumer.getDefaultMQPushConsumerImpl().getRebalanceImpl().getProcessQueueTable().keySet());
        Collections.sort(queues);
        List<Object> out = new ArrayList<>();
        for (MessageQueue queue : queues) {
            if (!queue.getTopic().startsWith("%RETRY%")) {
                out.add(Command.fields("topic", queue.getTopic(), "brokerName", queue.getBrokerName(), "queueId", queue.getQueueId()));
            }
        }
        return out;
    }

    void close() throws InterruptedException {
        for (long end = System.nanoTime() + SETTLED_WITHIN_MS * 1_000_000; !settled() && System.nanoTime() < end;) {
            Thread.sleep(1);
        }
        Thread committing = new Thread(this::commit, "rmqkit-commit");
        committing.setDaemon(true);
        committing.start();
        committing.join(COMMITTED_WITHIN_MS); // do not wait long for a broker that does not respond
        committing.interrupt();
        closing = true;
        for (Waiting waiting : open.values()) {
            waiting.answer.complete(false);
        }
        consumer.shutdown();
    }
}
