package shop;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;

@SpringBootTest
class CancellationsTest {
    @Autowired OrderDesk desk;
    @Autowired Refunds refunds;

    @Test
    void refundsACancelledOrder() {
        desk.place("order-4");
        desk.cancel("order-4");

        await().atMost(15, SECONDS).untilAsserted(() -> assertThat(refunds.refunded()).contains("order-4"));
    }
}
