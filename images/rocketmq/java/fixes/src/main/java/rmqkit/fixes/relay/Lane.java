package rmqkit.fixes.relay;

import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import rmqkit.fixes.Patch;
import rmqkit.fixes.Substitute;

/** The one thread that appends held sends. They come in a burst, which RocketMQ's pool would store in any order. */
public final class Lane extends Thread {
    @Substitute(of = ExecutorService.class, in = Patch.ROCKETMQ + "remoting.netty.NettyRemotingAbstract")
    public static class StayInLane {
        public static Future<?> submit(ExecutorService pool, Runnable request) {
            if (!(Thread.currentThread() instanceof Lane)) {
                return pool.submit(request);
            }
            request.run();
            return CompletableFuture.completedFuture(null);
        }
    }

    private Lane(Runnable work) {
        super(work, "rmqkit-lane");
        setDaemon(true);
    }

    static Executor executor() {
        return Executors.newSingleThreadExecutor(Lane::new);
    }
}
