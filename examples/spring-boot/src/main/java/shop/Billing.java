package shop;

import java.util.ArrayList;
import java.util.List;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQPushConsumerLifecycleListener;
import org.springframework.stereotype.Service;

/** Charges each order. The list stands for a table with a unique key. */
@Service
@RocketMQMessageListener(consumerGroup = "billing", topic = "orders", selectorExpression = "placed")
class Billing implements RocketMQListener<String>, RocketMQPushConsumerLifecycleListener {
    private final List<String> charges = new ArrayList<>();

    @Override
    public synchronized void onMessage(String order) {
        // Compare the order and not the message id, because a message that is sent again has a new id.
        if (!charges.contains(order) || Mistake.NOT_IDEMPOTENT.isPlanted()) {
            charges.add(order);
        }
    }

    synchronized List<String> charges() {
        return List.copyOf(charges);
    }

    @Override
    public void prepareStart(DefaultMQPushConsumer consumer) {
        // By default, a new group skips the orders that were placed before it started.
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
    }
}
