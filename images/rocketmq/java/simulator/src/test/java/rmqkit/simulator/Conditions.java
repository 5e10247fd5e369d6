package rmqkit.simulator;

import java.util.Random;

/**
 * What stays the same in one run. Each seed gets other values, because a bug that needs a slow disk and a fast network would
 * hide among average ones.
 *
 * @param heartbeatMs that of a timing profile, or 0 for DLedger's own timing
 * @param locksPerSwitch a thread is held up before one in so many synchronized blocks
 * @param batchBytes the limit for a batch, which short logs would otherwise never reach
 */
record Conditions(int heartbeatMs, long latency, long syncTime, long writePause, long faultPause, int locksPerSwitch, int batchBytes) {
    private static final int[] HEARTBEATS_MS = {0, 100, 100, 200, 200, 200, 300, 300, 500};

    static Conditions draw(Random random) {
        int heartbeatMs = HEARTBEATS_MS[random.nextInt(HEARTBEATS_MS.length)];
        long beat = (heartbeatMs == 0 ? 2000 : heartbeatMs) * Scheduler.MS;
        long latency = beat / (8L << random.nextInt(7));
        long syncTime = 250L << random.nextInt(8);
        long faultPause = beat << (1 + random.nextInt(3));
        long writePause = faultPause >> random.nextInt(4);
        int locksPerSwitch = 50 << (2 * random.nextInt(4));
        int batchBytes = 1 << (6 * random.nextInt(3));
        return new Conditions(heartbeatMs, latency, syncTime, writePause, faultPause, locksPerSwitch, batchBytes);
    }
}
