package probe;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.autoconfigure.RocketMQAutoConfiguration;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import rmqkit.junit5.Faults;
import rmqkit.junit5.Injection;
import rmqkit.junit5.Rmqkit;
import rmqkit.junit5.RmqkitTest;

/** Spring comes first, and with one instance per class it starts before any beforeAll callback. */
@SpringBootTest(classes = {RocketMQAutoConfiguration.class, BootTest.Billing.class})
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@RmqkitTest
class BootTest {
    @RocketMQMessageListener(topic = "orders", consumerGroup = "billing")
    static class Billing implements RocketMQListener<String> {
        final List<String> charged = new CopyOnWriteArrayList<>();

        @Override
        public void onMessage(String order) {
            charged.add(order);
        }
    }

    @Autowired Billing billing;

    @BeforeEach
    void forgetCharges() {
        billing.charged.clear();
    }

    @Test
    void aDelayedOrderArrivesWhenItIsMadeDue(Rmqkit rmq) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("desk");
        producer.setSendMsgTimeout(30_000);
        producer.start();
        for (String order : List.of("first", "second")) {
            Message message = new Message("orders", order.getBytes());
            message.setDelayTimeLevel(16);
            producer.send(message);
        }
        producer.shutdown();
        assertEquals(1, rmq.makeDue("orders", "second"));
        rmq.waitConsumed("billing");
        assertEquals(1, rmq.makeDue("orders"));
        rmq.waitConsumed("billing");
        assertEquals(List.of("second", "first"), billing.charged);
        assertTrue(rmq.trace("first").contains("made due"), () -> rmq.trace("first"));
        rmq.assertPassed();
    }

    @Test
    void aRedeliveredOrderArrivesTwice(Rmqkit rmq) {
        String order = "订单 \"1\" & 🚀";
        rmq.waitConsuming("billing");
        try (Injection fault = rmq.inject(Faults.redeliver().topic("orders"))) {
            rmq.send("orders", order, "keys", List.of("order-1"));
            rmq.waitConsumed("billing");
            assertEquals(1, fault.hits());
        }
        assertEquals(List.of(order, order), billing.charged);
        assertTrue(rmq.trace(order).contains("[redeliver]"), () -> rmq.trace(order));
        rmq.assertPassed();
    }
}
