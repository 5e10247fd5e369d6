package shop;

import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQPushConsumerLifecycleListener;
import org.springframework.stereotype.Service;

/** Refunds cancelled orders. It needs a group of its own, because its subscription differs from that of Billing. */
@Service
@RocketMQMessageListener(consumerGroup = "refunds", topic = "orders", selectorExpression = "cancelled")
class Refunds implements RocketMQListener<String>, RocketMQPushConsumerLifecycleListener {
    private final Set<String> refunded = ConcurrentHashMap.newKeySet();

    @Override
    public void onMessage(String order) {
        refunded.add(order);
    }

    Set<String> refunded() {
        return Set.copyOf(refunded);
    }

    @Override
    public void prepareStart(DefaultMQPushConsumer consumer) {
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        if (Mistake.SHARED_GROUP.isPlanted()) {
            consumer.setConsumerGroup("billing");
        }
    }
}
