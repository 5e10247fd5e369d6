package published;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.camel.CamelContext;
import org.apache.camel.builder.RouteBuilder;
import org.apache.camel.impl.DefaultCamelContext;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** A careful user of Camel's RocketMQ component. Run one test at a time. */
class CamelTest {
    private static final String ORDERS = "rocketmq:orders?namesrvAddr={{env:NAMESRV_ADDR}}";
    private final CamelContext camel = new DefaultCamelContext();
    private final BlockingQueue<String> received = new LinkedBlockingQueue<>();

    @BeforeEach
    void start() throws Exception {
        RouteBuilder.addRoutes(camel, routes -> {
            routes.from("direct:place")
                    .errorHandler(routes.defaultErrorHandler().maximumRedeliveries(100).redeliveryDelay(200))
                    .to(ORDERS + "&producerGroup=desk");
            routes.from(ORDERS + "&consumerGroup=billing").process(exchange -> {
                String order = exchange.getIn().getBody(String.class);
                received.add(order);
                if (order.equals("unlucky")) {
                    throw new IllegalStateException("the database is down");
                }
            });
        });
        camel.start();
    }

    @AfterEach
    void stop() {
        camel.stop();
    }

    @Test
    void anAcceptedOrderArrives() throws Exception {
        camel.createProducerTemplate().sendBody("direct:place", "order-1");
        assertEquals("order-1", received.poll(30, SECONDS));
    }

    @Test
    void aFailedOrderComesAgain() throws Exception {
        camel.createProducerTemplate().sendBody("direct:place", "unlucky");
        assertEquals("unlucky", received.poll(10, SECONDS), "first delivery");
        assertEquals("unlucky", received.poll(10, SECONDS), "second delivery");
    }
}
