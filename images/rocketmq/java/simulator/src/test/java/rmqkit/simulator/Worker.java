package rmqkit.simulator;

/**
 * One of DLedger's threads, which call doWork() in a loop. Each call is a step. A sleep in it only delays the next step,
 * because a switch of real threads would cost ten times as much as the step.
 */
public final class Worker {
    /** The {@link NodeLoader} adds this to DLedger's class. */
    public interface Loop {
        void doWork();
    }

    private final Scheduler scheduler;
    private final Scheduler.Context context;
    private long rest;
    private boolean isParked;
    private boolean hasPermit;
    private boolean isRunning;
    private long latestStep;

    Worker(Scheduler scheduler, Life life, Thread thread) {
        this.scheduler = scheduler;
        context = new Scheduler.Context(life, thread);
        schedule();
    }

    void sleep(long time) {
        rest += time;
    }

    void park(long time) {
        if (hasPermit) {
            hasPermit = false;
        } else {
            isParked = true;
            rest += time;
        }
    }

    void unpark() {
        if (!isParked) {
            hasPermit = true;
            return;
        }
        isParked = false;
        rest = 0;
        if (!isRunning) {
            schedule();
        }
    }

    private void schedule() {
        long step = ++latestStep;
        scheduler.after(rest + scheduler.lag(), context, () -> {
            if (step == latestStep) {
                work();
            }
        });
    }

    private void work() {
        rest = 0;
        isParked = false;
        isRunning = true;
        ((Loop) context.thread()).doWork();
        isRunning = false;
        schedule();
    }
}
