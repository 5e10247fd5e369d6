package rmqkit.simulator;

import java.util.List;
import java.util.concurrent.AbstractExecutorService;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledFuture;
import java.util.concurrent.TimeUnit;

/** Stands for every pool of threads. A task runs in the process that submits it, and can overtake an earlier one. */
public final class Pool extends AbstractExecutorService implements ScheduledExecutorService {
    @Override
    public void execute(Runnable task) {
        schedule(task, 0, TimeUnit.SECONDS);
    }

    @Override
    public ScheduledFuture<?> schedule(Runnable task, long delay, TimeUnit unit) {
        Scheduler scheduler = Calls.run.scheduler;
        scheduler.after(unit.toMicros(delay) + scheduler.lag(), scheduler.context().life().anyThread, task);
        return null; // nobody cancels a task
    }

    @Override
    public <V> ScheduledFuture<V> schedule(Callable<V> task, long delay, TimeUnit unit) {
        schedule(new FutureTask<>(task), delay, unit);
        return null;
    }

    @Override
    public ScheduledFuture<?> scheduleWithFixedDelay(Runnable task, long first, long pause, TimeUnit unit) {
        Runnable again = () -> {
            task.run();
            scheduleWithFixedDelay(task, pause, pause, unit);
        };
        return schedule(again, first, unit);
    }

    @Override
    public ScheduledFuture<?> scheduleAtFixedRate(Runnable task, long first, long period, TimeUnit unit) {
        return scheduleWithFixedDelay(task, first, period, unit);
    }

    @Override
    public void shutdown() {
        throw new UnsupportedOperationException("a simulated process ends only by a kill");
    }

    @Override
    public List<Runnable> shutdownNow() {
        shutdown();
        return List.of();
    }

    @Override
    public boolean isShutdown() {
        return false;
    }

    @Override
    public boolean isTerminated() {
        return false;
    }

    @Override
    public boolean awaitTermination(long time, TimeUnit unit) {
        return false;
    }
}
