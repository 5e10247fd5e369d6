package rmqkit.fixes.clients;

import io.netty.channel.Channel;
import java.util.Map;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.message.MessageConst;
import org.apache.rocketmq.common.message.MessageExt;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * A broker discards a transactional message after fifteen checks, also if no producer was connected to get them. The local
 * transaction may have been committed. With this fix, a check counts only if there is a producer to send it to.
 */
@Fix
public final class UncheckedTransaction {
    private static final String SERVICE = Patch.ROCKETMQ + "broker.transaction.queue.TransactionalMessageServiceImpl";

    /** RocketMQ would count here, also for a message that is not due yet. */
    @Patch(type = SERVICE, method = "needDiscard")
    static class OnlyCompare {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return true;
        }

        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) MessageExt half, @Advice.Argument(1) int mostChecks, @Advice.Return(readOnly = false) boolean isGivenUp) {
            isGivenUp = checksOf(half) >= Math.max(mostChecks, 1);
        }
    }

    /** The message is stored again just before each check. */
    @Patch(type = SERVICE, method = "putBackHalfMsgQueue", order = 1)
    static class Count {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) MessageExt half) {
            countIfReachable(half);
        }
    }

    public static int checksOf(MessageExt half) {
        try {
            return Integer.parseInt(half.getProperty(MessageConst.PROPERTY_TRANSACTION_CHECK_TIMES));
        } catch (NumberFormatException neverChecked) {
            return 0;
        }
    }

    public static void countIfReachable(MessageExt half) {
        String group = half.getProperty(MessageConst.PROPERTY_PRODUCER_GROUP);
        Map<Channel, ?> producers = group == null ? null : Broker.get().controller.getProducerManager().getGroupChannelTable().get(group);
        if (producers != null && producers.keySet().stream().anyMatch(Channel::isActive)) {
            half.putUserProperty(MessageConst.PROPERTY_TRANSACTION_CHECK_TIMES, String.valueOf(checksOf(half) + 1));
        }
    }
}
