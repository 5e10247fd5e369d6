package rmqkit.fixes.relay;

import java.util.concurrent.TimeUnit;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.broker.BrokerController;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.common.protocol.body.ClusterInfo;
import org.apache.rocketmq.common.protocol.route.BrokerData;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;

/**
 * A part of {@link OutdatedRoute}. A client that gets a route without a master sends nothing. So after a handover, a broker
 * registers as a follower only when its successor has taken its place at the NameServers.
 */
public final class RouteGap {
    private static final int PAUSE_MS = 20;
    private static final long PATIENCE_NS = TimeUnit.SECONDS.toNanos(2);

    private volatile long waitsUntilNs = System.nanoTime();

    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "doRegisterBrokerAll", order = 1)
    static class AfterSuccessor {
        @Advice.OnMethodEnter
        static void enter(@Advice.This BrokerController registering) throws InterruptedException {
            Relay.get().route.awaitSuccessor(registering);
        }
    }

    void noteHandover() {
        waitsUntilNs = System.nanoTime() + PATIENCE_NS;
    }

    public void awaitSuccessor(BrokerController controller) throws InterruptedException {
        while (System.nanoTime() - waitsUntilNs < 0 && !Raft.get().state.isLeader() && isListedAsMaster(controller)) {
            Thread.sleep(PAUSE_MS);
        }
    }

    private static boolean isListedAsMaster(BrokerController controller) {
        // Without an address, the request goes to a NameServer.
        RemotingCommand answer = Broker.get().ask(null, RemotingCommand.createRequestCommand(RequestCode.GET_BROKER_CLUSTER_INFO, null));
        if (answer.getCode() != ResponseCode.SUCCESS) {
            return true; // the next request may go to another one
        }
        BrokerData group = ClusterInfo.decode(answer.getBody(), ClusterInfo.class).getBrokerAddrTable().get(controller.getBrokerConfig().getBrokerName());
        return group != null && controller.getBrokerAddr().equals(group.getBrokerAddrs().get(MixAll.MASTER_ID));
    }
}
