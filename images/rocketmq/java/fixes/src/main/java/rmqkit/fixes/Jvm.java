package rmqkit.fixes;

import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;

/** This process: its background threads, its log and its end. */
public final class Jvm {
    private Jvm() {
    }

    /** Runs a task on a thread of its own, with this pause between its runs. An exception does not end that. */
    public static void repeat(String name, int pauseMs, Runnable task) {
        Runnable guarded = () -> {
            try {
                task.run();
            } catch (RuntimeException | Error e) {
                say(name + " failed, and will run again: " + e);
            }
        };
        Executors.newSingleThreadScheduledExecutor(work -> daemon(name, work)).scheduleWithFixedDelay(guarded, pauseMs, pauseMs, TimeUnit.MILLISECONDS);
    }

    public static Thread daemon(String name, Runnable work) {
        Thread thread = new Thread(work, name);
        thread.setDaemon(true);
        return thread;
    }

    /** Ends the process at once, because it can no longer keep what it promises to the other brokers. */
    public static void halt(String problem, Throwable cause) {
        say(problem + ", so this broker stops: " + cause + "; check its disk");
        Runtime.getRuntime().halt(1);
    }

    public static void say(String text) {
        System.err.println("rmq: " + text);
    }
}
