package rmqkit.fixes.relay;

import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import rmqkit.fixes.Patch;
import rmqkit.fixes.Substitute;

/** The one thread that appends held sends. They come in a burst, which RocketMQ's pool would store in any order. */
public final class Lane extends Thread {
    /** As for RocketMQ's pool. */
    private static final int MOST_WAITING = 10_000;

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
        return new ThreadPoolExecutor(1, 1, 0, TimeUnit.SECONDS, new ArrayBlockingQueue<>(MOST_WAITING), Lane::new);
    }
}
