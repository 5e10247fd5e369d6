import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.message.Message;

/** The official Java client for outages.py. The arguments are the NameServers, the topic and, optionally, the route interval in ms. */
public class Steady {
    public static void main(String[] args) throws Exception {
        String topic = args[1];
        var consumer = new DefaultMQPushConsumer(topic);
        var producer = new DefaultMQProducer(topic + "-producer");
        consumer.setNamesrvAddr(args[0]);
        producer.setNamesrvAddr(args[0]);
        if (args.length > 2) {
            consumer.setPollNameServerInterval(Integer.parseInt(args[2]));
            producer.setPollNameServerInterval(Integer.parseInt(args[2]));
        }
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, _) -> {
            messages.forEach(message -> IO.println("got " + new String(message.getBody())));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        producer.start();
        repeat("plain", topic, producer::send);
        repeat("ordered", topic, message -> producer.send(message, (queues, _, _) -> queues.getFirst(), null));
        System.in.readAllBytes();
        System.exit(0);
    }

    interface Sender {
        SendResult send(Message message) throws Exception;
    }

    static void repeat(String kind, String topic, Sender sender) {
        Thread.ofPlatform().start(() -> {
            for (int number = 0; number < 1_000_000; number++) {
                String name = kind + "-" + number;
                try {
                    Thread.sleep(20);
                    IO.println("try " + name);
                    SendStatus status = sender.send(new Message(topic, name.getBytes())).getSendStatus();
                    IO.println(status == SendStatus.SEND_OK ? "ack " + name : "fail " + name + " " + status);
                } catch (Exception e) {
                    IO.println("fail " + name + " " + e.toString().replace('\n', ' '));
                }
            }
        });
    }
}
