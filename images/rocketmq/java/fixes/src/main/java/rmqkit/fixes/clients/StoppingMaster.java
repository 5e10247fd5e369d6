package rmqkit.fixes.clients;

import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.MixAll;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.NoHandover;

/** A part of {@link NoHandover}: a broker that is stopped hands over, and leaves its successor's route alone. */
public final class StoppingMaster {
    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "shutdown")
    static class HandOverFirst {
        @Advice.OnMethodEnter
        static void enter() {
            NoHandover.handOver();
        }
    }

    /** A NameServer unregisters by id, and 0 may be another broker by now. It also notices the closed connection. */
    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "unregisterBrokerAll")
    static class KeepSuccessorRegistered {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return Broker.get().controller.getBrokerConfig().getBrokerId() == MixAll.MASTER_ID;
        }
    }
}
