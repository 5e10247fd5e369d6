package rmqkit.fixes.accounts;

import io.netty.channel.Channel;
import io.netty.channel.ChannelHandlerContext;
import io.netty.util.AttributeKey;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.stream.Collectors;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.remoting.common.RemotingHelper;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * A part of {@link UncheckedRequest}. Any account can join a producer group, and the check of a transaction contains its message.
 * So only a producer that may send to the topic gets it.
 */
public final class Producers {
    private static final AttributeKey<RemotingCommand> HEARTBEAT = AttributeKey.valueOf("rmqkitHeartbeat");

    @Patch(type = Patch.ROCKETMQ + "broker.processor.ClientManageProcessor", method = "heartBeat", order = 1)
    static class RememberAccount {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) ChannelHandlerContext connection, @Advice.Argument(1) RemotingCommand heartbeat) {
            remember(connection.channel(), heartbeat);
        }
    }

    @Patch(type = Patch.ROCKETMQ + "broker.client.net.Broker2Client", method = "checkProducerTransactionState")
    static class AskPermittedProducer {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(
                @Advice.Argument(0) String group, @Advice.Argument(value = 1, readOnly = false) Channel producer, @Advice.Argument(3) MessageExt message) {
            producer = choose(group, message.getTopic(), producer);
            return producer == null;
        }
    }

    public static void remember(Channel connection, RemotingCommand heartbeat) {
        if (Accounts.areOn()) {
            connection.attr(HEARTBEAT).set(heartbeat);
        }
    }

    /** Returns null if the group has no such producer. */
    public static Channel choose(String group, String topic, Channel preferred) {
        if (maySend(preferred, topic)) {
            return preferred;
        }
        List<Channel> others = of(group, topic);
        return others.isEmpty() ? null : others.get(ThreadLocalRandom.current().nextInt(others.size()));
    }

    /** Returns the connected producers of a group that may send to this topic. */
    public static List<Channel> of(String group, String topic) {
        Map<Channel, ?> members = group == null ? null : Broker.get().controller.getProducerManager().getGroupChannelTable().get(group);
        if (members == null) {
            return Collections.emptyList();
        }
        return members.keySet().stream().filter(member -> member.isActive() && maySend(member, topic)).collect(Collectors.toList());
    }

    private static boolean maySend(Channel producer, String topic) {
        return !Accounts.areOn()
            || Claim.meets(producer.attr(HEARTBEAT).get(), RemotingHelper.parseChannelRemoteAddr(producer), demand -> demand.write(topic));
    }
}
