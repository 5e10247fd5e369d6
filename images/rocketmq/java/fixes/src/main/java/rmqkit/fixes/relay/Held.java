package rmqkit.fixes.relay;

import io.netty.channel.ChannelHandlerContext;
import java.util.Map;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** A request that waits for a master, or for its answer. It counts against the relay's memory until {@link #release}. */
final class Held {
    private static final int OVERHEAD_BYTES = 512;
    private static final int FIELD_BYTES = 128;

    final RemotingCommand request;
    final Kind kind;
    final long bytes;
    /** Whether a master may have carried it out. */
    boolean isPassedOn;
    private final long arrivedNs = System.nanoTime();

    Held(RemotingCommand request, Kind kind) {
        this.request = request;
        this.kind = kind;
        long size = (long) OVERHEAD_BYTES + (request.getBody() == null ? 0 : request.getBody().length);
        if (request.getExtFields() != null) {
            for (Map.Entry<String, String> field : request.getExtFields().entrySet()) {
                size += FIELD_BYTES + (long) Character.BYTES * (field.getKey() + field.getValue()).length();
            }
        }
        bytes = size + (request.getRemark() == null ? 0 : (long) Character.BYTES * request.getRemark().length());
    }

    boolean isOverdue() {
        return System.nanoTime() - arrivedNs > Relay.HOLD_NS;
    }

    void release() {
        Relay.get().release(bytes);
    }

    void answer(ChannelHandlerContext client, RemotingCommand answer) {
        if (!request.isOnewayRPC()) {
            Frames.answer(client, request, answer);
        }
    }

    /**
     * For a request that no broker has carried out. The query of an offset gets no answer, because a consumer takes any error for
     * "none is stored", and would skip its backlog.
     */
    void refuse(ChannelHandlerContext client, String remark) {
        if (request.getCode() != RequestCode.QUERY_CONSUMER_OFFSET) {
            answer(client, RemotingCommand.createResponseCommand(ResponseCode.SERVICE_NOT_AVAILABLE, remark));
        }
    }

    /** For a request whose answer will not come. After an error, a consumer would pause for three seconds. */
    void giveUp(ChannelHandlerContext client) {
        if (kind != Kind.WAITING_PULL) {
            String remark = "the master ended before it answered, so this request may or may not have been carried out";
            answer(client, RemotingCommand.createResponseCommand(ResponseCode.SYSTEM_ERROR, remark));
            return;
        }
        RemotingCommand again = RemotingCommand.createResponseCommand(ResponseCode.PULL_RETRY_IMMEDIATELY, "the master has changed");
        String offset = Long.toString(Kind.number(request, "queueOffset"));
        again.addExtField("suggestWhichBrokerId", "0");
        again.addExtField("nextBeginOffset", offset);
        again.addExtField("minOffset", "0");
        again.addExtField("maxOffset", offset);
        answer(client, again);
    }
}
