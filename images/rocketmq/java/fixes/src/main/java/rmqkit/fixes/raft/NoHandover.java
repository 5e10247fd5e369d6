package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.LeadershipTransferRequest;
import io.openmessaging.storage.dledger.protocol.LeadershipTransferResponse;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Predicate;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.rules.Elections;

/**
 * A leader that is stopped leaves its group without one until the followers miss it. It can then remove its successor from
 * the NameServers (rocketmq #5374). With this fix, it hands over first.
 */
@Fix
public final class NoHandover {
    private static final int TIMEOUT_S = 4;

    /** DLedger lets a successor ask for votes at once only if it is a preferred leader. Others wait up to a second. */
    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "isTakingLeadership")
    static class SuccessorDoesNotWait {
        @Advice.OnMethodExit
        static void exit(@Advice.Return(readOnly = false) boolean isSuccessor) {
            isSuccessor = Raft.get().state.getTermToTakeLeadership() == Raft.get().state.currTerm();
        }
    }

    /** If the handover fails, the broker stops as it does without this fix. */
    public static void handOver() {
        if (Raft.get() != null && Raft.get().state.isLeader()) {
            Jvm.say(attempt(follower -> true));
        }
    }

    /** Offers the leadership to one follower after another. Returns the outcome, for the log. */
    static String attempt(Predicate<String> isWorthAsking) {
        Raft raft = Raft.get();
        long term = raft.state.currTerm();
        try {
            Map<String, Long> confirmed = new HashMap<>();
            raft.state.getPeersLiveTable().forEach((peer, answers) -> {
                if (answers && isWorthAsking.test(peer)) {
                    confirmed.put(peer, raft.pusher.getPeerWaterMark(term, peer));
                }
            });
            for (String successor : Elections.successors(confirmed)) {
                DLedgerResponseCode code = transfer(successor, term);
                if (code == DLedgerResponseCode.SUCCESS) {
                    return "handed the leadership over to " + successor;
                }
                if (!raft.state.isLeader() || raft.state.currTerm() != term) {
                    return "no handover, because the transfer to " + successor + " ended with " + code;
                }
            }
            return "no handover, because no follower answers and can work";
        } catch (Exception e) {
            return "no handover, because of " + e;
        }
    }

    private static DLedgerResponseCode transfer(String successor, long term) throws Exception {
        LeadershipTransferRequest request = new LeadershipTransferRequest();
        request.setTerm(term);
        request.setTransfereeId(successor);
        CompletableFuture<LeadershipTransferResponse> answer = Raft.get().server.getDLedgerLeaderElector().handleLeadershipTransfer(request);
        return DLedgerResponseCode.valueOf(answer.get(TIMEOUT_S, TimeUnit.SECONDS).getCode());
    }
}
