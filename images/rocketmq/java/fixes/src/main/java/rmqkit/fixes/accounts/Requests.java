package rmqkit.fixes.accounts;

import io.openmessaging.storage.dledger.protocol.DLedgerRequestCode;
import java.util.HashMap;
import java.util.Map;
import java.util.function.Consumer;
import org.apache.rocketmq.acl.common.AclException;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.protocol.body.LockBatchRequestBody;
import rmqkit.fixes.metadata.StockCopy;

/** Every request that a broker knows on its ports for clients, and what it demands of an account. docs/security.md has a summary. */
final class Requests {
    /** 4.9.7 answers this with all secret keys (CVE-2024-23321). 4.9.8 does not know it. */
    static final int GET_ACCOUNTS = 54;

    /** The guard answers these two for a controller, and refuses them on a broker. */
    private static final int CONTROLLER_METADATA = 1005;
    private static final int CONTROLLER_SYNC_STATE = 1006;
    private static final Map<Integer, Consumer<Demand>> RULES = new HashMap<>();

    static {
        // For administrators
        add(Demand::admin,
            RequestCode.UPDATE_AND_CREATE_TOPIC, RequestCode.DELETE_TOPIC_IN_BROKER, RequestCode.CLEAN_UNUSED_TOPIC,
            RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, RequestCode.DELETE_SUBSCRIPTIONGROUP,
            RequestCode.UPDATE_BROKER_CONFIG, RequestCode.CLEAN_EXPIRED_CONSUMEQUEUE, RequestCode.DELETE_EXPIRED_COMMITLOG,
            RequestCode.INVOKE_BROKER_TO_RESET_OFFSET, RequestCode.CLONE_GROUP_OFFSET,
            RequestCode.QUERY_CORRECTION_OFFSET, // it deletes the offsets of the groups that it leaves out
            RequestCode.CONSUME_MESSAGE_DIRECTLY, RequestCode.RESUME_CHECK_HALF_MESSAGE,
            RequestCode.UPDATE_AND_CREATE_ACL_CONFIG, RequestCode.DELETE_ACL_CONFIG,
            RequestCode.UPDATE_GLOBAL_WHITE_ADDRS_CONFIG, RequestCode.GET_BROKER_CLUSTER_ACL_INFO, GET_ACCOUNTS);

        // Checked against a topic or a group
        add(demand -> demand.write(demand.field("topic")), RequestCode.SEND_MESSAGE, RequestCode.SEND_REPLY_MESSAGE);
        add(demand -> demand.write(demand.field("b")), RequestCode.SEND_MESSAGE_V2, RequestCode.SEND_BATCH_MESSAGE, RequestCode.SEND_REPLY_MESSAGE_V2);
        add(demand -> demand.decide("commitLogOffset"), RequestCode.END_TRANSACTION);
        add(demand -> demand.read(demand.field("topic")), RequestCode.QUERY_MESSAGE);
        add(demand -> demand.readStored("offset"), RequestCode.VIEW_MESSAGE_BY_ID);
        add(Requests::consume, RequestCode.PULL_MESSAGE, RequestCode.UPDATE_CONSUMER_OFFSET);
        add(Requests::sendBack, RequestCode.CONSUMER_SEND_MSG_BACK);
        add(Requests::lock, RequestCode.LOCK_BATCH_MQ, RequestCode.UNLOCK_BATCH_MQ);
        add(demand -> demand.group(demand.field("consumerGroup")), RequestCode.GET_CONSUMER_LIST_BY_GROUP, RequestCode.GET_CONSUMER_RUNNING_INFO);
        add(demand -> demand.group(demand.field("group")), RequestCode.INVOKE_BROKER_TO_GET_CONSUMER_STATUS);
        // RocketMQ itself checks the consumer groups and subscriptions in these.
        add(Requests::nothing, RequestCode.HEART_BEAT, RequestCode.UNREGISTER_CLIENT);

        // Open to every account: names, settings, offsets and statistics, which monitoring needs
        add(Requests::nothing,
            RequestCode.GET_BROKER_CONFIG, RequestCode.GET_BROKER_RUNTIME_INFO, RequestCode.VIEW_BROKER_STATS_DATA,
            RequestCode.GET_ALL_TOPIC_CONFIG, RequestCode.GET_SYSTEM_TOPIC_LIST_FROM_BROKER, RequestCode.GET_TOPIC_STATS_INFO,
            RequestCode.GET_MIN_OFFSET, RequestCode.GET_MAX_OFFSET, RequestCode.SEARCH_OFFSET_BY_TIMESTAMP,
            RequestCode.GET_EARLIEST_MSG_STORETIME, RequestCode.QUERY_CONSUME_QUEUE,
            RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG, RequestCode.QUERY_TOPIC_CONSUME_BY_WHO, RequestCode.CHECK_CLIENT_CONFIG,
            RequestCode.GET_ALL_CONSUMER_OFFSET, RequestCode.QUERY_CONSUMER_OFFSET,
            RequestCode.GET_CONSUME_STATS, RequestCode.GET_BROKER_CONSUME_STATS, RequestCode.QUERY_CONSUME_TIME_SPAN,
            RequestCode.GET_CONSUMER_CONNECTION_LIST, RequestCode.GET_PRODUCER_CONNECTION_LIST, RequestCode.GET_ALL_PRODUCER_INFO,
            DLedgerRequestCode.METADATA.getCode(), DLedgerRequestCode.HEART_BEAT.getCode(), CONTROLLER_METADATA, CONTROLLER_SYNC_STATE);
        add(Requests::readDelays, RequestCode.GET_ALL_DELAY_OFFSET);
    }

    private Requests() {
    }

    private static void add(Consumer<Demand> rule, int... codes) {
        for (int code : codes) {
            RULES.put(code, rule);
        }
    }

    static boolean isKnown(int code) {
        return RULES.containsKey(code);
    }

    static Consumer<Demand> ruleOf(int code) {
        return RULES.getOrDefault(code, demand -> {
            throw new AclException("No rule for request code=" + code);
        });
    }

    private static void nothing(Demand demand) {
    }

    private static void consume(Demand demand) {
        demand.group(demand.field("consumerGroup"));
        demand.read(demand.field("topic"));
    }

    /** It copies any message of the log to the group's retry topic. */
    private static void sendBack(Demand demand) {
        demand.group(demand.field("group"));
        demand.readStored("offset");
    }

    /** A request to unlock has the same fields. */
    private static void lock(Demand demand) {
        LockBatchRequestBody body = LockBatchRequestBody.decode(demand.claim.request.getBody(), LockBatchRequestBody.class);
        demand.group(body.getConsumerGroup());
        body.getMqSet().forEach(queue -> demand.read(queue.getTopic()));
    }

    private static void readDelays(Demand demand) {
        if (demand.field(StockCopy.WANTS_SNAPSHOT) != null) {
            demand.admin();
        }
    }
}
