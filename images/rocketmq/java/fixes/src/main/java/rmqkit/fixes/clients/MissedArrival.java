package rmqkit.fixes.clients;

import java.util.Map;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.broker.longpolling.ManyPullRequest;
import org.apache.rocketmq.broker.longpolling.PullRequest;
import org.apache.rocketmq.broker.longpolling.PullRequestHoldService;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * A pull finds its queue empty, and then begins to wait. A message that arrives in between wakes nobody, and stays for up to
 * five seconds. With this fix, a pull looks again once it waits.
 */
@Fix
public final class MissedArrival {
    @Patch(type = Patch.ROCKETMQ + "broker.longpolling.PullRequestHoldService", method = "suspendPullRequest")
    static class LookAgain {
        @Advice.OnMethodExit
        static void exit(
                @Advice.This PullRequestHoldService service,
                @Advice.Argument(0) String topic,
                @Advice.Argument(1) int queue,
                @Advice.Argument(2) PullRequest pull) {
            long end = Broker.get().store.getMaxOffsetInQueue(topic, queue);
            if (end > pull.getPullFromThisOffset()) {
                service.notifyMessageArriving(topic, queue, end);
            }
        }
    }

    /** Each look, also the periodic one, takes the pulls out of their list for a moment. A new message must wait for that. */
    @Patch(type = Patch.ROCKETMQ + "broker.longpolling.PullRequestHoldService", method = "notifyMessageArriving", arguments = 3)
    static class LookUnderLock {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(
                @Advice.This PullRequestHoldService service,
                @Advice.FieldValue("pullRequestTable") Map<String, ManyPullRequest> waiting,
                @Advice.Argument(0) String topic,
                @Advice.Argument(1) int queue,
                @Advice.Argument(2) long end) {
            look(service, waiting.get(topic + "@" + queue), topic, queue, end);
            return true;
        }
    }

    public static void look(PullRequestHoldService service, ManyPullRequest pulls, String topic, int queue, long end) {
        if (pulls != null) {
            synchronized (pulls) {
                service.notifyMessageArriving(topic, queue, end, null, 0, null, null);
            }
        }
    }
}
