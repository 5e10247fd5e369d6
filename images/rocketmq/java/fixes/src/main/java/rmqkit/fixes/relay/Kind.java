package rmqkit.fixes.relay;

import java.util.Map;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.sysflag.PullSysFlag;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** What a broker that is not the master does with a request. */
enum Kind {
    /** It answers from its own copy. */
    OWN,
    /** It notes the client's presence, and also tells the master. */
    PRESENCE,
    /** It passes the request on, and never again once a master may have carried it out. */
    ONCE,
    /** It passes the request on, if necessary to one master after another. */
    REPEATABLE,
    /** As {@link #ONCE}, but the answer can take 20 s, and nothing waits for it. */
    WAITING_PULL;

    /** rmqkit's own client sets this bit, because it means the broker that it asks. RocketMQ ignores it. */
    private static final int DIRECT = 1 << 8;

    static boolean isDirect(RemotingCommand request) {
        return (request.getFlag() & DIRECT) != 0;
    }

    static boolean isSend(RemotingCommand request) {
        int code = request.getCode();
        return code == RequestCode.SEND_MESSAGE || code == RequestCode.SEND_MESSAGE_V2 || code == RequestCode.SEND_BATCH_MESSAGE;
    }

    static Kind of(RemotingCommand request) {
        if (isDirect(request)) {
            return OWN;
        }
        switch (request.getCode()) {
            case RequestCode.HEART_BEAT:
            case RequestCode.UNREGISTER_CLIENT:
                return PRESENCE;
            case RequestCode.SEND_REPLY_MESSAGE:
            case RequestCode.SEND_REPLY_MESSAGE_V2:
            case RequestCode.CONSUMER_SEND_MSG_BACK:
            case RequestCode.END_TRANSACTION:
            case RequestCode.UPDATE_AND_CREATE_TOPIC:
            case RequestCode.DELETE_TOPIC_IN_BROKER:
            case RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP:
            case RequestCode.DELETE_SUBSCRIPTIONGROUP:
            case RequestCode.CLONE_GROUP_OFFSET:
            case RequestCode.INVOKE_BROKER_TO_RESET_OFFSET:
            case RequestCode.RESUME_CHECK_HALF_MESSAGE:
                return ONCE;
            case RequestCode.QUERY_CONSUMER_OFFSET:
            case RequestCode.UPDATE_CONSUMER_OFFSET:
            case RequestCode.GET_CONSUMER_LIST_BY_GROUP:
            case RequestCode.LOCK_BATCH_MQ:
            case RequestCode.UNLOCK_BATCH_MQ:
                return REPEATABLE;
            case RequestCode.PULL_MESSAGE:
                return PullSysFlag.hasSuspendFlag((int) number(request, "sysFlag")) ? WAITING_PULL : OWN;
            default:
                return isSend(request) ? ONCE : OWN;
        }
    }

    /** Returns 0 for a field that RocketMQ will refuse. */
    static long number(RemotingCommand request, String name) {
        Map<String, String> fields = request.getExtFields();
        try {
            return fields == null ? 0 : Long.parseLong(fields.get(name));
        } catch (NumberFormatException e) {
            return 0;
        }
    }
}
