package probe;

import org.junit.jupiter.api.Test;
import org.testcontainers.junit.jupiter.Container;
import org.testcontainers.junit.jupiter.Testcontainers;
import rmqkit.junit5.Faults;
import rmqkit.junit5.RmqkitContainer;

/** Must fail. Surefire runs it only if it is named. */
@Testcontainers
class LeftOpenInContainer {
    @Container
    final RmqkitContainer rocketMq = new RmqkitContainer();

    @Test
    void hitsNothing() {
        rocketMq.rmqkit().inject(Faults.redeliver().topic("odrers"));
    }
}
