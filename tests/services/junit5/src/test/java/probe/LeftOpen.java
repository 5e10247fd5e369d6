package probe;

import org.junit.jupiter.api.Test;
import rmqkit.junit5.Faults;
import rmqkit.junit5.Rmqkit;
import rmqkit.junit5.RmqkitTest;

/** Must fail. Surefire runs it only if it is named. */
@RmqkitTest
class LeftOpen {
    @Test
    void hitsNothing(Rmqkit rmq) {
        rmq.inject(Faults.redeliver().topic("ordres"));
    }
}
