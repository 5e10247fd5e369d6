package rmqkit.fixes.store;

import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.QueueWriteException;

/** A part of UnfitLeader: a broker whose queues or index have failed works again when the cause has gone. */
public final class QueueErrors {
    /** RocketMQ would pass over this message and all later ones, and refuse sends until a restart. Now its next round tries again. */
    @Patch(type = Patch.ROCKETMQ + "store.RunningFlags", method = {"makeLogicsQueueError", "makeIndexFileError"})
    static class TryAgain {
        @Advice.OnMethodEnter
        static void enter() {
            giveUpRound();
        }
    }

    /** Nothing starts these threads again. For example, a full disk ends one that writes to a mapped file. */
    @Patch(
        type = {Patch.ROCKETMQ + "store.DefaultMessageStore$ReputMessageService", Patch.ROCKETMQ + "store.DefaultMessageStore$FlushConsumeQueueService"},
        method = "run")
    static class EndWithThread {
        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit(@Advice.Thrown Throwable error) {
            if (error != null) {
                Jvm.halt("the thread " + Thread.currentThread().getName() + " has died", error);
            }
        }
    }

    @SuppressWarnings("DoNotCallSuggester") // in the advice itself, it would leave unreachable code
    public static void giveUpRound() {
        throw new QueueWriteException();
    }
}
