import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** A restarted producer that commits whatever it is asked about. When its input ends, it sends to a missing topic. */
public class IdleShop implements TransactionListener {
    public static void main(String[] args) throws Exception {
        TransactionMQProducer producer = new TransactionMQProducer(args[0]);
        producer.setTransactionListener(new IdleShop());
        producer.setPollNameServerInterval(500);
        producer.setHeartbeatBrokerInterval(500);
        producer.start();
        System.in.readAllBytes();
        try {
            System.out.println(producer.send(new Message("Misspelled", "order".getBytes())));
        } catch (MQClientException refusal) {
            System.out.println(refusal.getMessage());
        }
        System.exit(0);
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
        return LocalTransactionState.UNKNOW;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        return LocalTransactionState.COMMIT_MESSAGE;
    }
}
