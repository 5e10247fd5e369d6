package published;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import org.junit.jupiter.api.Test;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.cloud.stream.function.StreamBridge;
import org.springframework.context.annotation.Bean;
import org.springframework.retry.support.RetryTemplate;

/** A careful user of the RocketMQ binder for Spring Cloud Stream. Its handler fails once. */
@EnableAutoConfiguration
class BinderTest {
    private static final BlockingQueue<String> RECEIVED = new LinkedBlockingQueue<>();

    @Bean
    Consumer<String> billing() {
        var failed = new AtomicBoolean();
        return order -> {
            if (!failed.getAndSet(true)) {
                throw new IllegalStateException("the database is down");
            }
            RECEIVED.add(order);
        };
    }

    @Test
    void anAcceptedOrderArrives() throws Exception {
        try (var application = SpringApplication.run(BinderTest.class,
                "--spring.cloud.stream.bindings.billing-in-0.destination=orders",
                "--spring.cloud.stream.bindings.billing-in-0.consumer.max-attempts=1",
                "--spring.cloud.stream.bindings.billing-in-0.group=billing")) {
            var bridge = application.getBean(StreamBridge.class);
            var retry = RetryTemplate.builder().maxAttempts(100).fixedBackoff(200).build();
            boolean accepted = retry.execute(context -> bridge.send("orders", "order-1"));
            assertTrue(accepted);
            assertEquals("order-1", RECEIVED.poll(15, SECONDS));
        }
    }
}
