package rmqkit.fixes.clients;

import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.Optional;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.common.protocol.header.SendMessageRequestHeader;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Agent;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.MessageLimits;

/**
 * A broker accepts a message that is too large for a later step, such as the end of its delay, and then tries that step
 * forever. With this fix, it applies {@link MessageLimits} to each send, and no limit to what it has accepted.
 */
@Fix
public final class OversizedMessage {
    /** For messages that a broker without this fix has accepted. */
    private static final int BUFFER_BYTES = MessageLimits.ENTRY_BYTES + 64 * 1024;
    private static final int UNDECIDED = -1;
    private static final String COMMIT_LOG = Patch.ROCKETMQ + "store.dledger.DLedgerCommitLog";
    private static final Hidden SERIALIZER = Hidden.field(COMMIT_LOG, "messageSerializer");
    private static final Hidden LARGEST_BODY = Hidden.field(COMMIT_LOG + "$MessageSerializer", "maxMessageBodySize");
    private static final Hidden ENTRY_BUFFER = Hidden.field(Patch.DLEDGER + "store.file.DLedgerMmapFileStore", "localEntryBuffer");

    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "load", order = 3)
    static class Start {
        @Advice.OnMethodExit
        static void exit() {
            start();
        }
    }

    @Patch(type = Patch.ROCKETMQ + "broker.processor.SendMessageProcessor", method = "preSend", order = 2)
    static class Refuse {
        @Advice.OnMethodExit
        static void exit(
                @Advice.Argument(1) RemotingCommand request,
                @Advice.Argument(2) SendMessageRequestHeader header,
                @Advice.Return RemotingCommand answer) {
            refuseIfTooLarge(header, request.getBody(), answer);
        }
    }

    public static void start() {
        MessageLimits.refusalOfSetting(Broker.get().store.getMessageStoreConfig().getMaxMessageSize()).ifPresent(refusal -> {
            Jvm.say(refusal);
            Runtime.getRuntime().halt(Agent.USAGE_ERROR);
        });
        LARGEST_BODY.set(SERIALIZER.get(Broker.get().store.getCommitLog()), BUFFER_BYTES);
        ENTRY_BUFFER.set(Raft.get().entries, ThreadLocal.withInitial(() -> ByteBuffer.allocate(BUFFER_BYTES)));
    }

    public static void refuseIfTooLarge(SendMessageRequestHeader header, byte[] body, RemotingCommand answer) {
        if (answer.getCode() != UNDECIDED || body == null) {
            return;
        }
        boolean isRetry = header.getTopic().startsWith(MixAll.RETRY_GROUP_TOPIC_PREFIX);
        MessageLimits limits = new MessageLimits(Broker.get().store.getMessageStoreConfig().getMaxMessageSize(), isRetry);
        String properties = header.getProperties() == null ? "" : header.getProperties();
        Optional<String> refusal = header.isBatch()
            ? limits.refusalOfBatch(body)
            : limits.refusal(body.length, properties.getBytes(StandardCharsets.UTF_8).length);
        if (refusal.isPresent()) {
            answer.setCode(ResponseCode.MESSAGE_ILLEGAL);
            answer.setRemark(refusal.get());
        }
    }
}
