package shop;

import static java.util.Collections.frequency;
import static java.util.concurrent.TimeUnit.SECONDS;
import static org.assertj.core.api.Assertions.assertThat;
import static org.awaitility.Awaitility.await;
import static org.junit.jupiter.api.Assertions.assertEquals;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.test.context.SpringBootTest;

@SpringBootTest
class BillingTest {
    @Autowired OrderDesk desk;
    @Autowired Billing billing;

    @Test
    void chargesEachOrderOnce() throws InterruptedException {
        desk.place("order-5");

        await().atMost(15, SECONDS).untilAsserted(() -> assertThat(billing.charges()).contains("order-5"));
        SECONDS.sleep(1); // a second charge would come a moment after the first
        assertEquals(1, frequency(billing.charges(), "order-5"), "charges of order-5");
    }
}
