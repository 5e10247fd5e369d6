package rmqkit.fixes.metadata;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.ByteBuffer;
import org.apache.rocketmq.common.UtilAll;
import org.apache.rocketmq.common.message.MessageDecoder;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.sysflag.MessageSysFlag;
import org.apache.rocketmq.store.DispatchRequest;
import rmqkit.fixes.broker.Broker;
import rmqkit.rules.MetadataRecord;

/** A record in the log is a message with the flag of a rollback, which RocketMQ puts in no queue and no index. */
public final class RecordEntry {
    /** RocketMQ refuses a client's topic with a dot. */
    private static final String TOPIC = "rmqkit.metadata";
    private static final InetSocketAddress NO_HOST = new InetSocketAddress("0.0.0.0", 0);

    private RecordEntry() {
    }

    static DLedgerEntry of(MetadataRecord record) {
        MessageExt message = new MessageExt();
        message.setTopic(TOPIC);
        message.setSysFlag(MessageSysFlag.TRANSACTION_ROLLBACK_TYPE);
        message.setTags("record"); // TornEntry recognizes a complete message by its properties
        message.setBornHost(NO_HOST);
        message.setStoreHost(NO_HOST);
        message.setBornTimestamp(System.currentTimeMillis());
        message.setStoreTimestamp(message.getBornTimestamp());
        DLedgerEntry entry = new DLedgerEntry();
        try {
            message.setBody(record.encode());
            message.setBodyCRC(UtilAll.crc32(message.getBody()));
            entry.setBody(MessageDecoder.encode(message, false));
        } catch (Exception e) {
            throw new IllegalStateException("cannot encode a record", e);
        }
        return entry;
    }

    public static boolean isRecord(DispatchRequest message) {
        return isRecord(message.getTopic(), message.getSysFlag());
    }

    public static boolean isRecord(DLedgerEntry entry) {
        MessageExt message = MessageDecoder.decode(ByteBuffer.wrap(entry.getBody()), false);
        return message != null && isRecord(message.getTopic(), message.getSysFlag());
    }

    private static boolean isRecord(String topic, int flags) {
        return TOPIC.equals(topic) && MessageSysFlag.getTransactionValue(flags) == MessageSysFlag.TRANSACTION_ROLLBACK_TYPE;
    }

    static MetadataRecord read(DispatchRequest message) throws IOException {
        return MetadataRecord.decode(Broker.get().store.lookMessageByOffset(message.getCommitLogOffset(), message.getMsgSize()).getBody());
    }
}
