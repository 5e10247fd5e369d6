package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.MemberState;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.LeadershipTransferRequest;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;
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
        if (Raft.get() == null || !Raft.get().state.isLeader()) {
            return;
        }
        MemberState state = Raft.get().state;
        long term = state.currTerm();
        try {
            Map<String, Long> confirmed = new HashMap<>();
            state.getPeersLiveTable().forEach((peer, answers) -> {
                if (answers) {
                    confirmed.put(peer, Raft.get().pusher.getPeerWaterMark(term, peer));
                }
            });
            String successor = Elections.successor(confirmed).orElseThrow(() -> new IllegalStateException("no follower answers"));
            transfer(successor, term);
            Jvm.say("handed the leadership over to " + successor);
        } catch (Exception e) {
            Jvm.say("stopping without a handover: " + e);
        }
    }

    private static void transfer(String successor, long term) throws Exception {
        LeadershipTransferRequest request = new LeadershipTransferRequest();
        request.setTerm(term);
        request.setTransfereeId(successor);
        int code = Raft.get().server.getDLedgerLeaderElector()
            .handleLeadershipTransfer(request)
            .get(TIMEOUT_S, TimeUnit.SECONDS)
            .getCode();
        if (code != DLedgerResponseCode.SUCCESS.getCode()) {
            throw new IllegalStateException("the transfer to " + successor + " ended with " + DLedgerResponseCode.valueOf(code));
        }
    }
}
