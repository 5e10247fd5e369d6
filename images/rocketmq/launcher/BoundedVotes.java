package rmqkit;

import io.openmessaging.storage.dledger.DLedgerConfig;
import io.openmessaging.storage.dledger.DLedgerRpcNettyService;
import io.openmessaging.storage.dledger.protocol.HeartBeatRequest;
import io.openmessaging.storage.dledger.protocol.HeartBeatResponse;
import io.openmessaging.storage.dledger.protocol.VoteRequest;
import io.openmessaging.storage.dledger.protocol.VoteResponse;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import sun.misc.Unsafe;

/**
 * Asks the peers of a DLedger group for their votes, and waits no longer than one heartbeat for each.
 *
 * <p>DLedger's candidates wait two to three seconds for the vote of a frozen peer. On RocketMQ 5 they do so for a dead one
 * too, since a refused connection no longer completes the request. A vote takes milliseconds.
 *
 * <p>On a busy machine it can take longer than a heartbeat. Candidates that give up before the answer comes, or that all ask
 * at the same time, would never elect a leader. So both intervals grow with the time that answers take, up to DLedger's own.
 *
 * <p>Before DLedger 0.2, requests connect on the thread that also counts heartbeats, which an unreachable host blocks for
 * three seconds. So both kinds of requests have threads of their own.
 */
final class BoundedVotes extends DLedgerRpcNettyService {
    private static final ScheduledExecutorService TIMER =
        Executors.newSingleThreadScheduledExecutor(BrokerLauncher::daemon);
    private static final ExecutorService REQUESTS = Executors.newCachedThreadPool(BrokerLauncher::daemon);
    private static final int DLEDGER_WAITS_MS = 2000;
    private static final int DLEDGER_MAX_VOTE_INTERVAL_MS = 1000;

    private DLedgerConfig config;
    private int maxVoteIntervalMs;
    private volatile int longestMs;

    private BoundedVotes() {
        super(null);
    }

    /** The same service with bounded votes: a copy, because the constructor would open a second server. */
    static BoundedVotes of(DLedgerRpcNettyService service, DLedgerConfig config) throws ReflectiveOperationException {
        Field unsafe = Unsafe.class.getDeclaredField("theUnsafe");
        unsafe.setAccessible(true);
        BoundedVotes copy = (BoundedVotes) ((Unsafe) unsafe.get(null)).allocateInstance(BoundedVotes.class);
        for (Field field : DLedgerRpcNettyService.class.getDeclaredFields()) {
            if (!Modifier.isStatic(field.getModifiers())) {
                field.setAccessible(true);
                field.set(copy, field.get(service));
            }
        }
        copy.config = config;
        copy.maxVoteIntervalMs = config.getMaxVoteIntervalMs();
        copy.reset();
        return copy;
    }

    /** Returns to the shortest intervals. The slow answers of brokers that were starting must not delay the next election. */
    void reset() {
        adaptTo(0);
    }

    /** The elector reads its configuration again before each step. */
    private void adaptTo(long answerMs) {
        longestMs = (int) Math.max(config.getHeartBeatTimeIntervalMs(), Math.min(3 * answerMs, DLEDGER_WAITS_MS));
        config.setMaxVoteIntervalMs(
            (int) Math.max(maxVoteIntervalMs, Math.min(3 * answerMs, DLEDGER_MAX_VOTE_INTERVAL_MS)));
    }

    @Override
    public CompletableFuture<VoteResponse> vote(VoteRequest request) {
        long asked = System.nanoTime();
        CompletableFuture<VoteResponse> vote = inBackground(() -> super.vote(request).whenComplete((answer, error) -> {
            if (answer != null && answer.getVoteResult() != VoteResponse.RESULT.UNKNOWN) {
                adaptTo(TimeUnit.NANOSECONDS.toMillis(System.nanoTime() - asked));
            }
        }));
        TIMER.schedule(() -> vote.complete(new VoteResponse()), longestMs, TimeUnit.MILLISECONDS);
        return vote;
    }

    @Override
    public CompletableFuture<HeartBeatResponse> heartBeat(HeartBeatRequest request) {
        return inBackground(() -> super.heartBeat(request));
    }

    private static <T> CompletableFuture<T> inBackground(Callable<CompletableFuture<T>> request) {
        CompletableFuture<T> answer = new CompletableFuture<>();
        REQUESTS.execute(() -> {
            try {
                request.call().whenComplete((value, error) -> {
                    if (error == null) {
                        answer.complete(value);
                    } else {
                        answer.completeExceptionally(error);
                    }
                });
            } catch (Exception e) {
                answer.completeExceptionally(e);
            }
        });
        return answer;
    }
}
