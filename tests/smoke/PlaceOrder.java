import org.apache.rocketmq.client.common.ClientErrorCode;
import org.apache.rocketmq.client.exception.MQClientException;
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
            send(producer);
        } finally {
            producer.shutdown();
        }
    }

    /** The client waits only 3 s for its own first connection, and then finds no route. Wine can take longer. */
    private static void send(DefaultMQProducer producer) throws Exception {
        for (int attempt = 1; ; attempt++) {
            try {
                producer.send(new Message("orders", "an order".getBytes()));
                return;
            } catch (MQClientException error) {
                if (error.getResponseCode() != ClientErrorCode.NOT_FOUND_TOPIC_EXCEPTION || attempt == 10) {
                    throw error;
                }
            }
        }
    }
}
