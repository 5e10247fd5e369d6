package shop;

import static java.util.Collections.frequency;
import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.testcontainers.junit.jupiter.Container;
import org.testcontainers.junit.jupiter.Testcontainers;
import rmqkit.junit5.Faults;
import rmqkit.junit5.Injection;
import rmqkit.junit5.Rmqkit;
import rmqkit.junit5.RmqkitContainer;

@Testcontainers
@SpringBootTest
@DirtiesContext // stops the clients before their broker
class BillingTest {
    @Container
    static final RmqkitContainer rocketMq = new RmqkitContainer().withTopics("orders");

    @DynamicPropertySource
    static void useContainer(DynamicPropertyRegistry properties) {
        properties.add("rocketmq.name-server", () -> rocketMq.getHost() + ":" + rocketMq.getMappedPort(9876));
    }

    @Autowired OrderDesk desk;
    @Autowired Billing billing;
    final Rmqkit rmq = rocketMq.rmqkit();

    /** Finds a double charge only under {@code rmqkit run --faults all}. */
    @Test
    void chargesAnOrderOnce() {
        desk.place("order-1");
        assertChargedOnce("order-1");
    }

    /** Finds it with {@code mvn test} alone. */
    @Test
    void chargesARedeliveredOrderOnce() {
        try (Injection fault = rmq.inject(Faults.redeliver().consumerGroup("billing"))) {
            desk.place("order-2");
            assertChargedOnce("order-2");
        }
    }

    private void assertChargedOnce(String order) {
        rmq.waitConsumed("billing");
        assertEquals(1, frequency(billing.charges(), order), () -> "charges of " + order + "\n" + rmq.trace(order));
    }
}
