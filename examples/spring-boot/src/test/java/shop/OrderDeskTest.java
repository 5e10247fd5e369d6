package shop;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;

@SpringBootTest
class OrderDeskTest {
    @Autowired OrderDesk desk;
    @Autowired Billing billing;

    @Test
    void keepsEveryOrder() {
        var orders = List.of("order-1", "order-2", "order-3");

        orders.forEach(desk::place);

        await().atMost(15, SECONDS).untilAsserted(() -> assertThat(billing.charges()).containsAll(orders));
    }
}
