package rmqkit.fixes.store;

import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/** A part of SlowReplication: the thread that puts messages into the queues waits for a commit, and does not poll. */
public final class IdleDispatcher {
    /** It still sleeps for a millisecond after each round, so that a busy broker dispatches many messages in one. */
    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore$ReputMessageService", method = "doReput")
    static class DispatchAfterCommit {
        @Advice.OnMethodEnter
        static void enter() {
            Broker.get().awaitCommit();
        }
    }
}
