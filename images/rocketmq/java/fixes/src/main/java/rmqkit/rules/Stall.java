package rmqkit.rules;

import java.util.concurrent.TimeUnit;

/** Tells a thread that is stuck from one that is only far behind. */
public final class Stall {
    private static final int LEADERS_LIMIT_S = 3;
    /** A follower hears of a commit up to a second later. If the same message stops it, it must know before its leader asks. */
    private static final int FOLLOWERS_LIMIT_S = 1;

    private long stuckAt = -1;
    private long sinceNs;
    private long looks;

    /** Call this regularly with the thread's position, and the end of its work. */
    public synchronized boolean isStuck(long position, long end, boolean leads, long nowNs) {
        if (position >= end || position != stuckAt) {
            stuckAt = position >= end ? -1 : position;
            sinceNs = nowNs;
            looks = 0;
        }
        looks++;
        int limitS = leads ? LEADERS_LIMIT_S : FOLLOWERS_LIMIT_S;
        // The looks count, too, because time also passes while the whole process is paused.
        return looks > limitS && nowNs - sinceNs >= TimeUnit.SECONDS.toNanos(limitS);
    }
}
