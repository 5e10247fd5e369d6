import java.util.Map;
import java.util.concurrent.CountDownLatch;
import java.nio.charset.StandardCharsets;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.MessageBuilder;
import org.apache.rocketmq.client.apis.producer.*;

/** The gRPC client with its defaults. It sends a message of each type to a new topic, and prints what arrives. */
public class Defaults {
    static final ClientServiceProvider PROVIDER = ClientServiceProvider.loadService();
    static final String TOPIC = System.getenv("TOPIC");

    public static void main(String[] arguments) throws Exception {
        var configuration = ClientConfiguration.newBuilder().setEndpoints(System.getenv("ROCKETMQ_ENDPOINTS")).build();
        var missing = new CountDownLatch(4);
        PROVIDER.newPushConsumerBuilder().setClientConfiguration(configuration).setConsumerGroup(TOPIC)
            .setSubscriptionExpressions(Map.of(TOPIC, FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                System.out.println("handled " + StandardCharsets.UTF_8.decode(message.getBody()));
                missing.countDown();
                return ConsumeResult.SUCCESS;
            }).build();
        Producer producer = PROVIDER.newProducerBuilder().setClientConfiguration(configuration).setTopics(TOPIC)
            .setTransactionChecker(message -> TransactionResolution.COMMIT).build();
        producer.send(message("normal").build());
        producer.send(message("fifo").setMessageGroup("one").build());
        producer.send(message("delay").setDeliveryTimestamp(System.currentTimeMillis() + 1000).build());
        Transaction transaction = producer.beginTransaction();
        producer.send(message("transaction").build(), transaction);
        transaction.commit();
        missing.await();
        Runtime.getRuntime().halt(0);
    }

    static MessageBuilder message(String body) {
        return PROVIDER.newMessageBuilder().setTopic(TOPIC).setBody(body.getBytes());
    }
}
