package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.MemberState;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.HeartBeatResponse;
import io.openmessaging.storage.dledger.protocol.VoteResponse;
import java.util.concurrent.CompletableFuture;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.rules.Elections;

/**
 * A follower that has reached a higher term than its leader never follows again, because a leader with a majority ignores
 * that term (dledger #325). With this fix, the leader steps down, as Raft requires.
 */
@Fix
public final class IsolatedFollower {
    @Patch(type = Patch.DLEDGER + "DLedgerRpcNettyService", method = "heartBeat")
    static class WatchTerms {
        @Advice.OnMethodExit
        static void exit(@Advice.Return CompletableFuture<HeartBeatResponse> answer) {
            watch(answer);
        }
    }

    /**
     * A candidate first asks in its old term, where a peer with a leader refuses it. That is DLedger's pre-vote, but the late
     * result of an earlier election would make a follower skip it, and depose a healthy leader.
     */
    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "maintainAsFollower")
    static class AskBeforeNewTerm {
        @Advice.OnMethodEnter
        static void enter(@Advice.FieldValue(value = "lastParseResult", readOnly = false) VoteResponse.ParseResult lastElection) {
            lastElection = VoteResponse.ParseResult.WAIT_TO_REVOTE;
        }
    }

    public static void watch(CompletableFuture<HeartBeatResponse> answer) {
        answer.thenAccept(IsolatedFollower::stepDownIfOutdated);
    }

    private static void stepDownIfOutdated(HeartBeatResponse answer) {
        if (answer.getCode() != DLedgerResponseCode.EXPIRED_TERM.getCode()) {
            return;
        }
        MemberState state = Raft.get().state;
        synchronized (state) {
            if (state.isLeader() && Elections.mustStepDown(state.currTerm(), answer.getTerm(), state.getTransferee() != null)) {
                Raft.get().campaign(answer.getTerm());
            }
        }
    }
}
