package rmqkit;

import static rmqkit.Internals.field;

import io.openmessaging.storage.dledger.DLedgerConfig;
import io.openmessaging.storage.dledger.DLedgerLeaderElector;
import io.openmessaging.storage.dledger.DLedgerRpcNettyService;
import io.openmessaging.storage.dledger.DLedgerServer;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.HeartBeatRequest;
import io.openmessaging.storage.dledger.protocol.HeartBeatResponse;
import io.openmessaging.storage.dledger.protocol.VoteRequest;
import io.openmessaging.storage.dledger.protocol.VoteResponse;
import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import java.lang.reflect.Field;
import java.lang.reflect.Modifier;
import java.util.Comparator;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.remoting.netty.NettyClientConfig;
import org.apache.rocketmq.remoting.netty.NettyRemotingClient;
import sun.misc.Unsafe;

/**
 * Sends the votes and heartbeats of DLedger's elector, with the changes that short heartbeats need.
 *
 * <p><b>A candidate waits no longer than one heartbeat for a vote.</b> DLedger waits two to three seconds for a frozen peer,
 * and on RocketMQ 5 for a dead one too. On a busy machine, candidates that give up before the answer comes, or that all ask
 * at the same time, would never elect a leader. So both intervals grow with the time that answers take, up to DLedger's own.
 *
 * <p><b>Late answers keep a leader in office.</b> DLedger ignores answers that take longer than one heartbeat, as those of a
 * busy follower do. It also ignores the votes, so a new leader steps down if its first heartbeat is answered late.
 *
 * <p><b>Requests have connections and threads of their own.</b> Otherwise they wait behind the thousands of entries that a
 * leader sends to a follower that catches up. Before DLedger 0.2, they also connect on the thread that counts heartbeats,
 * which an unreachable host blocks for three seconds.
 */
final class ElectorRequests extends DLedgerRpcNettyService {
    private static final ScheduledExecutorService TIMER =
        Executors.newSingleThreadScheduledExecutor(BrokerLauncher::daemon);
    private static final ExecutorService REQUESTS = Executors.newCachedThreadPool(BrokerLauncher::daemon);
    private static final int DLEDGER_WAITS_MS = 2000;
    private static final int DLEDGER_MAX_VOTE_INTERVAL_MS = 1000;

    private DLedgerConfig config;
    private DLedgerLeaderElector elector;
    private Field majorityAnsweredAt;
    private Map<String, Long> answeredAt;
    private int peersForMajority;
    private int maxVoteIntervalMs;
    private volatile int longestMs;

    private ElectorRequests() {
        super(null);
    }

    /** Replaces the elector's service with a copy of this class. A constructor would open a second server. */
    static ElectorRequests install(DLedgerServer dledger) throws ReflectiveOperationException {
        DLedgerLeaderElector elector = dledger.getdLedgerLeaderElector();
        Field service = field(DLedgerLeaderElector.class, "dLedgerRpcService");
        Unsafe unsafe = (Unsafe) field(Unsafe.class, "theUnsafe").get(null);
        ElectorRequests copy = (ElectorRequests) unsafe.allocateInstance(ElectorRequests.class);
        for (Field field : DLedgerRpcNettyService.class.getDeclaredFields()) {
            if (!Modifier.isStatic(field.getModifiers())) {
                field.setAccessible(true);
                field.set(copy, field.get(service.get(elector)));
            }
        }
        NettyRemotingClient client = new NettyRemotingClient(new NettyClientConfig(), null);
        client.start();
        field(DLedgerRpcNettyService.class, "remotingClient").set(copy, client);
        copy.config = dledger.getdLedgerConfig();
        copy.elector = elector;
        copy.majorityAnsweredAt = field(DLedgerLeaderElector.class, "lastSuccHeartBeatTime");
        copy.answeredAt = new HashMap<>();
        copy.peersForMajority = dledger.getMemberState().peerSize() / 2;
        copy.maxVoteIntervalMs = copy.config.getMaxVoteIntervalMs();
        copy.reset();
        service.set(elector, copy);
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
            if (answer != null && answer.getVoteResult() == VoteResponse.RESULT.ACCEPT) {
                acceptedBy(request.getRemoteId());
            }
        }));
        TIMER.schedule(() -> vote.complete(new VoteResponse()), longestMs, TimeUnit.MILLISECONDS);
        return vote;
    }

    @Override
    public CompletableFuture<HeartBeatResponse> heartBeat(HeartBeatRequest request) {
        return inBackground(() -> super.heartBeat(request).whenComplete((answer, error) -> {
            if (answer != null && answer.getCode() == DLedgerResponseCode.SUCCESS.getCode()) {
                acceptedBy(request.getRemoteId());
            }
        }));
    }

    /**
     * Tells the elector when a majority last accepted this broker, which only decides when a leader steps down. The elector
     * writes the same field without a lock. If one of the writes is lost, the other has almost the same time.
     */
    private synchronized void acceptedBy(String peer) {
        answeredAt.put(peer, DLedgerUtils.elapsed(0)); // DLedger's clock, which the fixes replace
        long majorityAt =
            answeredAt.values().stream().sorted(Comparator.reverseOrder()).skip(peersForMajority - 1).findFirst().orElse(-1L);
        try {
            majorityAnsweredAt.setLong(elector, Math.max(majorityAt, majorityAnsweredAt.getLong(elector)));
        } catch (IllegalAccessException e) {
            throw new IllegalStateException(e);
        }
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
