package shop;

import java.nio.charset.StandardCharsets;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.spring.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.springframework.messaging.Message;

/** The local transaction of a cancellation. The set stands for a table that all copies of the service share. */
@RocketMQTransactionListener
class Cancellations implements RocketMQLocalTransactionListener {
    private final Set<String> cancelled = ConcurrentHashMap.newKeySet();

    @Override
    public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object argument) {
        cancelled.add(order(message));
        return RocketMQLocalTransactionState.COMMIT;
    }

    /** The broker asks when it has no result. The transaction may have committed, or may still be running. */
    @Override
    public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
        if (Mistake.WRONG_CHECK_BACK.isPlanted()) {
            return RocketMQLocalTransactionState.ROLLBACK;
        }
        return cancelled.contains(order(message))
                ? RocketMQLocalTransactionState.COMMIT
                : RocketMQLocalTransactionState.UNKNOWN;
    }

    private static String order(Message<?> message) {
        return new String((byte[]) message.getPayload(), StandardCharsets.UTF_8);
    }
}
