package shop;

import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;

@SpringBootTest
class BillingTest {
    @Autowired OrderDesk desk;
    @Autowired Billing billing;

    @Test
    void chargesEachOrderOnce() {
        desk.place("order-5");

        await().atMost(15, SECONDS).untilAsserted(() -> assertThat(billing.charges()).contains("order-5"));
        // A second charge would come a moment after the first, so keep looking.
        await().during(1, SECONDS).atMost(3, SECONDS)
                .untilAsserted(() -> assertThat(billing.charges()).containsOnlyOnce("order-5"));
    }
}
