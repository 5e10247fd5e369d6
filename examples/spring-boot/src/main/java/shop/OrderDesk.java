package shop;

import java.time.Duration;
import java.util.function.Supplier;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.apache.rocketmq.spring.support.RocketMQHeaders;
import org.springframework.messaging.Message;
import org.springframework.messaging.MessagingException;
import org.springframework.messaging.support.MessageBuilder;
import org.springframework.retry.support.RetryTemplate;
import org.springframework.stereotype.Service;

/** Takes orders and cancellations. Each method returns when RocketMQ has stored the message. */
@Service
class OrderDesk {
    private final RocketMQTemplate rocketMq;
    private final RetryTemplate retry;

    OrderDesk(RocketMQTemplate rocketMq) {
        this.rocketMq = rocketMq;
        // The client's own three attempts follow each other at once, so they do not outlast a busy broker.
        this.retry = Mistake.NO_RETRY.isPlanted()
                ? RetryTemplate.builder().maxAttempts(1).build()
                : RetryTemplate.builder().withTimeout(Duration.ofMinutes(1)).fixedBackoff(200).build();
    }

    void place(String order) {
        if (Mistake.IGNORE_STATUS.isPlanted()) {
            retry.execute(context -> {
                rocketMq.convertAndSend("orders:placed", order); // does not return the status
                return null;
            });
            return;
        }
        untilStored(() -> rocketMq.syncSend("orders:placed", message(order)));
    }

    /** The refund happens only if the local transaction in {@link Cancellations} commits. */
    void cancel(String order) {
        untilStored(() -> rocketMq.sendMessageInTransaction("orders:cancelled", message(order), null));
    }

    private void untilStored(Supplier<SendResult> send) {
        retry.execute(context -> {
            // A flush or replica timeout throws no exception, although the message may be lost.
            SendStatus status = send.get().getSendStatus();
            if (status != SendStatus.SEND_OK) {
                throw new MessagingException("the broker answered " + status);
            }
            return status;
        });
    }

    private static Message<String> message(String order) {
        return MessageBuilder.withPayload(order).setHeader(RocketMQHeaders.KEYS, order).build();
    }
}
