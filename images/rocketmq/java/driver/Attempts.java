package rmqkit.driver;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.hook.SendMessageContext;
import org.apache.rocketmq.client.hook.SendMessageHook;
import org.apache.rocketmq.client.producer.SendResult;

/**
 * Records every attempt of a send that reaches the network. The client retries by itself and reports only the last attempt.
 *
 * <p>Also converts results and errors to fields. rmqkit decides what they mean.
 */
final class Attempts implements SendMessageHook {
    private static final int CAUSES = 3;
    private final ThreadLocal<List<Map<String, Object>>> current = ThreadLocal.withInitial(ArrayList::new);

    @Override
    public String hookName() {
        return "rmqkit";
    }

    @Override
    public void sendMessageBefore(SendMessageContext context) {
        current.get().add(Command.fields("broker", context.getBrokerAddr(), "brokerName", context.getMq().getBrokerName(),
            "queueId", context.getMq().getQueueId(), "startNanos", System.nanoTime()));
    }

    @Override
    public void sendMessageAfter(SendMessageContext context) {
        List<Map<String, Object>> all = current.get();
        if (all.isEmpty()) {
            return;
        }
        Map<String, Object> last = all.get(all.size() - 1);
        last.put("endNanos", System.nanoTime());
        if (context.getException() != null) {
            last.put("error", error(context.getException()));
        } else if (context.getSendResult() != null) {
            last.put("status", context.getSendResult().getSendStatus().name());
            last.put("offsetMsgId", context.getSendResult().getOffsetMsgId()); // missing in the result of a transaction
        }
    }

    /** Returns the attempts of the send that this thread has finished, and forgets them. */
    List<Map<String, Object>> takeAttempts() {
        List<Map<String, Object>> taken = current.get();
        current.remove();
        return taken;
    }

    static void result(Map<String, Object> line, SendResult result) {
        line.put("status", result.getSendStatus().name());
        line.put("offsetMsgId", result.getOffsetMsgId());
        line.put("queueOffset", result.getQueueOffset());
        if (result.getMessageQueue() != null) {
            line.put("queueId", result.getMessageQueue().getQueueId());
            line.put("brokerName", result.getMessageQueue().getBrokerName());
        }
    }

    /** Returns the class, code, message and cause of an error. */
    static Map<String, Object> error(Throwable error) {
        return error(error, CAUSES);
    }

    private static Map<String, Object> error(Throwable error, int causes) {
        Integer code = null;
        String message = error.getMessage();
        if (error instanceof MQBrokerException) {
            code = ((MQBrokerException) error).getResponseCode();
            message = ((MQBrokerException) error).getErrorMessage();
        } else if (error instanceof MQClientException) {
            code = ((MQClientException) error).getResponseCode();
            String own = ((MQClientException) error).getErrorMessage();
            message = own == null ? message : own;
        }
        boolean deeper = causes > 0 && error.getCause() != null && error.getCause() != error;
        return Command.fields("class", error.getClass().getSimpleName(), "code", code, "message", message,
            "cause", deeper ? error(error.getCause(), causes - 1) : null);
    }
}
