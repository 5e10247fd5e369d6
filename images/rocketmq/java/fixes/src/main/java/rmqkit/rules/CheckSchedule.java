package rmqkit.rules;

/**
 * When a master checks the open transactions, in one term. Only the passes that RocketMQ itself would make count towards
 * transactionCheckMax, so the early ones never make it give up sooner.
 */
public final class CheckSchedule {
    /** RocketMQ's default for transactionTimeOut. */
    private static final long LONGEST_GAP_MS = 6000;

    public enum Pass { NONE, EARLY, COUNTED }

    private long countedAtMs;
    private long passedAtMs;
    private boolean isFirst = true;

    public CheckSchedule(long nowMs) {
        countedAtMs = nowMs;
        passedAtMs = nowMs;
    }

    /** Passes keep a gap, because a producer that is asked twice before it answers commits its message twice. */
    public Pass due(long nowMs, long intervalMs, long timeoutMs, boolean hasProducerReturned) {
        if (nowMs - passedAtMs < Math.min(intervalMs, Math.min(timeoutMs, LONGEST_GAP_MS))) {
            return Pass.NONE;
        }
        if (nowMs - countedAtMs >= intervalMs) {
            return Pass.COUNTED;
        }
        return isFirst || hasProducerReturned ? Pass.EARLY : Pass.NONE;
    }

    public void ended(Pass pass, long nowMs) {
        isFirst = false;
        passedAtMs = nowMs;
        if (pass == Pass.COUNTED) {
            countedAtMs = nowMs;
        }
    }
}
