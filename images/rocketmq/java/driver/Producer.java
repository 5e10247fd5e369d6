package rmqkit.driver;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.RejectedExecutionException;
import org.apache.rocketmq.client.QueryResult;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.MessageQueueSelector;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** A producer of the Java client. Each send has its own thread, so that several can run at the same time. */
final class Producer implements TransactionListener {
    private final String name;
    private final Output output;
    private final DefaultMQProducer producer;
    private final Attempts attempts = new Attempts();
    private final ExecutorService threads;
    private final Map<String, List<String>> checks = new ConcurrentHashMap<>();

    Producer(Command command, Output output) throws Exception {
        this.output = output;
        name = command.text("name");
        if (command.flag("transactional")) {
            TransactionMQProducer transactional = new TransactionMQProducer(command.text("group"));
            transactional.setTransactionListener(this);
            producer = transactional;
        } else {
            producer = new DefaultMQProducer(command.text("group"));
        }
        producer.setNamesrvAddr(command.text("namesrv"));
        producer.setInstanceName(name);
        producer.setVipChannelEnabled(false); // rmqkit does not publish listenPort-2
        producer.setSendMsgTimeout((int) command.number("timeoutMs"));
        producer.setRetryTimesWhenSendFailed((int) command.number("retries"));
        producer.setCompressMsgBodyOverHowmuch((int) command.number("compressOver"));
        if (command.has("routeRefreshMs")) {
            producer.setPollNameServerInterval((int) command.number("routeRefreshMs"));
        }
        producer.getDefaultMQProducerImpl().registerSendMessageHook(attempts);
        producer.start();
        threads = Executors.newFixedThreadPool((int) command.number("threads"));
    }

    void close() {
        threads.shutdownNow();
        producer.shutdown();
    }

    /** Runs {@code work} in another thread, and answers the command {@code id} with its result. */
    void submit(long id, Work work) {
        try {
            threads.execute(() -> answer(id, work));
        } catch (RejectedExecutionException e) {
            output.write(Command.fields("id", id, "ok", false, "error", Attempts.error(e), "attempts", new ArrayList<>()));
        }
    }

    private void answer(long id, Work work) {
        attempts.takeAttempts();
        Map<String, Object> line = Command.fields("id", id, "ok", true, "startNanos", System.nanoTime());
        try {
            work.into(line);
        } catch (Throwable e) {
            line.put("ok", false);
            line.put("error", Attempts.error(e));
        }
        line.put("endNanos", System.nanoTime());
        line.put("attempts", attempts.takeAttempts());
        output.write(line);
    }

    interface Work {
        void into(Map<String, Object> line) throws Exception;
    }

    void send(long id, Command command) {
        submit(id, line -> {
            Message message = Messages.of(command);
            long timeout = command.number("timeoutMs", producer.getSendMsgTimeout());
            MessageQueueSelector selector = selector(command);
            Object argument = command.has("queueId") ? (Object) (int) command.number("queueId") : command.text("shardingKey", "");
            SendResult result = selector == null ? producer.send(message, timeout)
                : producer.send(message, selector, argument, timeout);
            Attempts.result(line, result);
        });
    }

    void oneway(long id, Command command) {
        submit(id, line -> {
            MessageQueueSelector selector = selector(command);
            if (selector == null) {
                producer.sendOneway(Messages.of(command));
            } else {
                producer.sendOneway(Messages.of(command), selector,
                    command.has("queueId") ? (Object) (int) command.number("queueId") : command.text("shardingKey"));
            }
        });
    }

    private static MessageQueueSelector selector(Command command) {
        if (command.has("queueId")) {
            return (queues, message, wanted) -> {
                for (MessageQueue queue : queues) {
                    if (queue.getQueueId() == (Integer) wanted) {
                        return queue;
                    }
                }
                throw new IllegalArgumentException("the route of " + message.getTopic() + " has no queue " + wanted + ": " + queues);
            };
        }
        return command.has("shardingKey") ? new SelectMessageQueueByHash() : null;
    }

    void batch(long id, Command command) {
        submit(id, line -> {
            List<Message> messages = new ArrayList<>();
            for (Command each : command.commands("messages")) {
                messages.add(Messages.of(each));
            }
            Attempts.result(line, producer.send(messages, command.number("timeoutMs", producer.getSendMsgTimeout())));
        });
    }

    /** Sends a half message and ends it with "local": commit, rollback, unknown or throw. Transaction checks of the broker are
     * answered with "checks", one each. The last one is repeated. */
    void transaction(long id, Command command) {
        submit(id, line -> {
            if (!(producer instanceof TransactionMQProducer)) {
                throw new IllegalArgumentException("producer " + name + " was not opened as transactional");
            }
            Message message = Messages.of(command);
            String key = message.getProperty(MessageConst.PROPERTY_UNIQ_CLIENT_MESSAGE_ID_KEYIDX);
            if (key == null) {
                throw new IllegalArgumentException("a transactional message needs a messageId, to tell its check-backs");
            }
            checks.put(key, command.texts("checks"));
            Attempts.result(line, producer.sendMessageInTransaction(message, command.text("local")));
        });
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object script) {
        if ("throw".equals(script)) {
            throw new IllegalStateException("requested by the command");
        }
        return state((String) script);
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        String key = message.getProperty(MessageConst.PROPERTY_UNIQ_CLIENT_MESSAGE_ID_KEYIDX);
        List<String> script = key == null ? null : checks.get(key);
        String answer = "unknown";
        if (script != null) {
            synchronized (script) {
                if (!script.isEmpty()) {
                    answer = script.size() > 1 ? script.remove(0) : script.get(0);
                }
            }
        }
        output.write(Command.fields("event", "check", "producer", name, "messageId", key, "known", script != null,
            "answer", answer, "nanos", System.nanoTime()));
        return state(answer);
    }

    private static LocalTransactionState state(String word) {
        switch (word) {
            case "commit":
                return LocalTransactionState.COMMIT_MESSAGE;
            case "rollback":
                return LocalTransactionState.ROLLBACK_MESSAGE;
            case "unknown":
                return LocalTransactionState.UNKNOW;
            default:
                throw new IllegalArgumentException("not commit, rollback, unknown or throw: " + word);
        }
    }

    /** Finds messages by one of their KEYS, or one message by its UNIQ_KEY. */
    void search(long id, Command command) {
        submit(id, line -> {
            List<Object> found = new ArrayList<>();
            if (command.has("uniqueKey")) {
                MessageExt message = producer.getDefaultMQProducerImpl()
                    .queryMessageByUniqKey(command.text("topic"), command.text("uniqueKey"));
                if (message != null) {
                    found.add(Messages.line(message, null));
                }
            } else {
                QueryResult result = producer.queryMessage(command.text("topic"), command.text("key"), 64, 0, Long.MAX_VALUE);
                for (MessageExt message : result.getMessageList()) {
                    found.add(Messages.line(message, null));
                }
            }
            line.put("messages", found);
        });
    }
}
