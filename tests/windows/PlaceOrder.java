import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;

/** Sends one order with the official client, which retries if the broker is busy. */
public class PlaceOrder {
    public static void main(String[] arguments) throws Exception {
        DefaultMQProducer producer = new DefaultMQProducer("order-desk");
        producer.setSendMsgTimeout(30_000);
        producer.setMqClientApiTimeout(30_000);
        producer.setRetryTimesWhenSendFailed(10);
        producer.addRetryResponseCode(2); // SYSTEM_BUSY
        producer.start();
        try {
            producer.send(new Message("orders", "an order".getBytes()));
        } finally {
            producer.shutdown();
        }
    }
}
