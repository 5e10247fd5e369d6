package rmqkit.fixes.accounts;

import org.apache.rocketmq.acl.common.AclException;
import org.apache.rocketmq.acl.common.Permission;
import org.apache.rocketmq.acl.plain.PlainAccessResource;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.topic.TopicValidator;

/** Collects the permissions that a request needs, for RocketMQ to compare with an account that is not an administrator's. */
final class Demand {
    final Claim claim;
    private final PlainAccessResource account;

    Demand(Claim claim, PlainAccessResource account) {
        this.claim = claim;
        this.account = account;
    }

    /** In RocketMQ's words, by which clients explain the refusal. */
    void admin() {
        if (!account.isAdmin()) {
            throw new AclException(
                "Need admin permission for request code=" + claim.getRequestCode() + ", but accessKey=" + account.getAccessKey() + " is not");
        }
    }

    /** Null if the request lacks it. */
    String field(String name) {
        return claim.request.getExtFields().get(name);
    }

    void group(String name) {
        claim.addResourceAndPerm(MixAll.getRetryTopic(required(name)), Permission.SUB);
    }

    void read(String topic) {
        // These hold the messages of all topics, so the account must name them.
        boolean isShared = TopicValidator.isNotAllowedSendTopic(required(topic));
        if (isShared && (account.getResourcePermMap() == null || !account.getResourcePermMap().containsKey(topic))) {
            throw new AclException("No default permission for " + PlainAccessResource.printStr(topic, false));
        }
        use(topic, Permission.SUB);
    }

    /** Every account may send traces. A consumer sends to its own retry topic. */
    void write(String topic) {
        if (!required(topic).equals(TopicValidator.RMQ_SYS_TRACE_TOPIC)) {
            use(topic, PlainAccessResource.isRetryTopic(topic) ? Permission.SUB : Permission.PUB);
        }
    }

    /** Reads the message at the position in this field. */
    void readStored(String field) {
        MessageExt message = stored(field);
        boolean isWaiting = TopicValidator.isNotAllowedSendTopic(message.getTopic());
        read(isWaiting ? message.getProperty(MessageConst.PROPERTY_REAL_TOPIC) : message.getTopic());
    }

    /** Ends the transaction at the position in this field. RocketMQ would take any message for a half message. */
    void decide(String field) {
        MessageExt half = stored(field);
        if (!half.getTopic().equals(TopicValidator.RMQ_SYS_TRANS_HALF_TOPIC)) {
            throw new AclException("No transaction begins at " + field(field));
        }
        write(half.getProperty(MessageConst.PROPERTY_REAL_TOPIC));
    }

    private MessageExt stored(String field) {
        long position = Long.parseLong(required(field(field)));
        return StoredMessages.at(position).orElseThrow(() -> new IllegalArgumentException("no message begins at " + position));
    }

    private void use(String topic, byte permission) {
        claim.addResourceAndPerm(topic, permission);
        if (topic.startsWith(MixAll.DLQ_GROUP_TOPIC_PREFIX)) {
            group(topic.substring(MixAll.DLQ_GROUP_TOPIC_PREFIX.length()));
        }
    }

    private static String required(String name) {
        if (name == null) {
            throw new AclException("The request does not say what it is about");
        }
        return name;
    }
}
