package rmqkit.fixes.clients;

import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.topic.TopicValidator;
import org.apache.rocketmq.store.config.BrokerRole;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * A former leader tries for a minute to store an open transaction again, and cannot take a new role meanwhile. This fix
 * ends that check. RocketMQ logs the exception, and the next leader goes on from that transaction.
 */
@Fix
public final class OpenTransaction {
    @Patch(
        type = Patch.ROCKETMQ + "broker.transaction.queue.TransactionalMessageServiceImpl",
        method = {"putBackHalfMsgQueue", "putImmunityMsgBackToHalfQueue"})
    static class EndCheckOnFollower {
        @Advice.OnMethodEnter
        static void enter() {
            if (Broker.get().store.getMessageStoreConfig().getBrokerRole() == BrokerRole.SLAVE) {
                throw new IllegalStateException("this broker no longer leads, so its check of transactions ends");
            }
        }
    }

    /** RocketMQ notes its progress only after a whole pass. The next leader would check both copies, and deliver both. */
    @Patch(type = Patch.ROCKETMQ + "broker.transaction.queue.TransactionalMessageServiceImpl", method = "putBackHalfMsgQueue", order = 2)
    static class KeepProgress {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) MessageExt half, @Advice.Argument(1) long offset, @Advice.Return boolean isStoredAgain) {
            if (isStoredAgain) {
                Broker.get().controller.getConsumerOffsetManager()
                    .commitOffset("", MixAll.CID_SYS_RMQ_TRANS, TopicValidator.RMQ_SYS_TRANS_HALF_TOPIC, half.getQueueId(), offset + 1);
            }
        }
    }
}
