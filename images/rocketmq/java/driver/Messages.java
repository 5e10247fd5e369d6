package rmqkit.driver;

import java.util.Arrays;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageAccessor;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;

/** Converts messages from and to the fields of JSON lines. */
final class Messages {
    private Messages() {
    }

    /**
     * Returns the message that a command describes. rmqkit's own id becomes UNIQ_KEY, and the key of a message that
     * has none, as in the built-in client.
     */
    static Message of(Command command) {
        Message message = new Message(command.text("topic"), Base64.getDecoder().decode(command.text("body")));
        if (command.has("tags")) {
            message.setTags(command.text("tags"));
        }
        List<String> keys = command.texts("keys");
        if (command.has("messageId")) {
            String id = command.text("messageId");
            MessageAccessor.putProperty(message, MessageConst.PROPERTY_UNIQ_CLIENT_MESSAGE_ID_KEYIDX, id);
            if (keys.isEmpty()) {
                keys.add(id);
            }
        }
        if (!keys.isEmpty()) {
            message.setKeys(keys);
        }
        for (Map.Entry<String, String> pair : command.pairs("properties").entrySet()) {
            if (pair.getKey().startsWith("TIMER_")) { // as setDelayTimeSec does, which RocketMQ 4 lacks
                MessageAccessor.putProperty(message, pair.getKey(), pair.getValue());
            } else {
                message.putUserProperty(pair.getKey(), pair.getValue());
            }
        }
        if (command.has("delayLevel")) {
            message.setDelayTimeLevel((int) command.number("delayLevel"));
        }
        return message;
    }

    static Map<String, Object> line(MessageExt message, String brokerName) {
        String keys = message.getKeys();
        return Command.fields("topic", message.getTopic(), "brokerName", brokerName, "queueId", message.getQueueId(),
            "queueOffset", message.getQueueOffset(), "tags", message.getTags(),
            "keys", keys == null || keys.trim().isEmpty() ? null : Arrays.asList(keys.trim().split("\\s+")),
            "properties", message.getProperties(), "reconsumeTimes", message.getReconsumeTimes(),
            "bornTimestamp", message.getBornTimestamp(), "storeTimestamp", message.getStoreTimestamp(),
            "body", Base64.getEncoder().encodeToString(message.getBody()));
    }
}
