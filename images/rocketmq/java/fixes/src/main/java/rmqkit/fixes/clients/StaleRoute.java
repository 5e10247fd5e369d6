package rmqkit.fixes.clients;

import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.metadata.Recorder;

/**
 * A NameServer lacks the master for up to 30 s after it has restarted, or after a former leader has registered late. With
 * this fix, the master registers every five seconds. It waits for no answer, so a slow one closes no connection.
 */
@Fix
public final class StaleRoute {
    private static final int PAUSE_MS = 5000;

    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "start")
    static class Start {
        @Advice.OnMethodExit
        static void exit() {
            start();
        }
    }

    public static void start() {
        Jvm.repeat("rmqkit-register", PAUSE_MS, () -> {
            if (Recorder.serving().isPresent()) {
                Broker.get().controller.registerBrokerAll(false, true, true);
            }
        });
    }
}
