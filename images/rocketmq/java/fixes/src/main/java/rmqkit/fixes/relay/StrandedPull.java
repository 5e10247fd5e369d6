package rmqkit.fixes.relay;

import java.util.List;
import java.util.Map;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.broker.BrokerController;
import org.apache.rocketmq.broker.longpolling.ManyPullRequest;
import org.apache.rocketmq.broker.longpolling.PullRequest;
import org.apache.rocketmq.remoting.exception.RemotingCommandException;
import org.apache.rocketmq.store.ConsumeQueue;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * New messages wake waiting pulls only on a master, so those on a former one notice them up to five seconds late. With this fix,
 * all waiting pulls are answered when the broker's role changes, and the consumers' next ones go to the master.
 */
@Fix
public final class StrandedPull {
    private static final Hidden WAITING = Hidden.field(Patch.ROCKETMQ + "broker.longpolling.PullRequestHoldService", "pullRequestTable");

    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = {"changeToSlave", "changeToMaster"}, order = -1)
    static class RoleChanges {
        @Advice.OnMethodEnter
        static void enter() {
            answerAll();
        }
    }

    @SuppressWarnings("unchecked")
    public static void answerAll() {
        BrokerController controller = Broker.get().controller;
        for (ManyPullRequest pulls : ((Map<String, ManyPullRequest>) WAITING.get(controller.getPullRequestHoldService())).values()) {
            List<PullRequest> waiting = pulls.cloneListAndClear();
            for (int i = 0; waiting != null && i < waiting.size(); i++) {
                try {
                    controller.getPullMessageProcessor().executeRequestWhenWakeup(waiting.get(i).getClientChannel(), waiting.get(i).getRequestCommand());
                } catch (RemotingCommandException | RuntimeException e) {
                    Jvm.say("a waiting pull was not answered: " + e);
                }
            }
        }
    }

    /** Unlike RocketMQ's own method, this creates no queue, because the request has not been checked yet. */
    static long endOf(String topic, int queueId) {
        Map<Integer, ConsumeQueue> queues = Broker.get().store.getConsumeQueueTable().get(topic);
        ConsumeQueue queue = queues == null ? null : queues.get(queueId);
        return queue == null ? 0 : queue.getMaxOffsetInQueue();
    }
}
