package probe;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import rmqkit.junit5.Faults;
import rmqkit.junit5.Rmqkit;
import rmqkit.junit5.RmqkitTest;

@RmqkitTest(topics = {"plain", "plain_payments:TRANSACTION"})
class PlainTest {
    @RepeatedTest(2)
    void aFaultEndsWithItsTest(Rmqkit rmq) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("plain");
        assertEquals(rmq.namesrvAddr(), producer.getNamesrvAddr());
        producer.setSendMsgTimeout(30_000);
        producer.start();
        try {
            assertEquals(SendStatus.SEND_OK, producer.send(new Message("plain", new byte[1])).getSendStatus());
            rmq.inject(Faults.flushTimeout().times(0));
            assertEquals(SendStatus.FLUSH_DISK_TIMEOUT, producer.send(new Message("plain", new byte[1])).getSendStatus());
        } finally {
            producer.shutdown();
        }
    }

    @Test
    void failuresAreExplained(Rmqkit rmq) {
        String text = assertThrows(IllegalStateException.class, () -> rmq.inject(Faults.named("bussy"))).getMessage();
        assertTrue(text.contains("did you mean busy?"), text);
        text = assertThrows(AssertionError.class, rmq::assertPassed).getMessage();
        assertTrue(text.contains("verdict: INCONCLUSIVE"), text);
        text = assertThrows(AssertionError.class, rmq.inject(Faults.redeliver().topic("ordres"))::close).getMessage();
        assertTrue(text.contains("hit nothing") && text.contains("ordres"), text);
    }
}
