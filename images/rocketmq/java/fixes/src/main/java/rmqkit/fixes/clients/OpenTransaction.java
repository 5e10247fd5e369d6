package rmqkit.fixes.clients;

import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.store.config.BrokerRole;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * A former leader tries for a minute to store an open transaction again, and cannot take a new role meanwhile. This fix
 * ends that check. RocketMQ logs the exception and keeps its offsets, so the next leader checks the transaction.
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
}
