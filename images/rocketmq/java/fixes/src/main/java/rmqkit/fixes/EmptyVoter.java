package rmqkit.fixes;

import io.openmessaging.storage.dledger.MemberState;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.HeartBeatRequest;
import io.openmessaging.storage.dledger.protocol.HeartBeatResponse;
import io.openmessaging.storage.dledger.protocol.VoteRequest;
import io.openmessaging.storage.dledger.protocol.VoteResponse;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.Iterator;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import net.bytebuddy.asm.Advice;
import rmqkit.rules.LogEnd;
import rmqkit.rules.Refill;

/**
 * A broker that has lost its store votes for any candidate, whose log then replaces the last good copy. With this fix, it
 * obeys {@link Refill} until it has caught up. A file marks that time, so that it outlasts a restart.
 */
public final class EmptyVoter {
    private static final String KIND = "refilling";

    /** Null if this broker has all that it ever acknowledged. */
    private static volatile Refill refill;

    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "startup")
    static class Start {
        @Advice.OnMethodEnter
        static void enter() throws IOException {
            start();
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "handleVote")
    static class Abstain {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) VoteRequest request) {
            return !mayVote(request);
        }

        /** The result is UNKNOWN, as if this broker were down. So the candidate tries again in the same term. */
        @Advice.OnMethodExit
        static void exit(@Advice.Enter boolean skipped, @Advice.Return(readOnly = false) CompletableFuture<VoteResponse> answer) {
            if (skipped) {
                answer = CompletableFuture.completedFuture(new VoteResponse().term(Broker.raft.currTerm()));
            }
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "handleHeartBeat")
    static class IgnoreLeader {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) HeartBeatRequest request) {
            return !mayFollow(request);
        }

        @Advice.OnMethodExit
        static void exit(
                @Advice.Enter boolean skipped, @Advice.Return(readOnly = false) CompletableFuture<HeartBeatResponse> answer) {
            if (skipped) {
                answer = CompletableFuture.completedFuture(new HeartBeatResponse().code(DLedgerResponseCode.NETWORK_ERROR.getCode()));
            }
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "voteForQuorumResponses")
    static class LearnTerms {
        @Advice.OnMethodExit
        static void exit(@Advice.Return List<CompletableFuture<VoteResponse>> answers) {
            learnTerms(answers);
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "updateCommittedIndex")
    static class AfterLeadersRequest {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) long term, @Advice.Argument(1) long committedIndex) {
            endIfCaughtUp(term, committedIndex);
        }
    }

    private static Path marker() {
        return Broker.raftFolder().resolve("rmqkit.refilling");
    }

    public static void start() throws IOException {
        if (Broker.entries.getLedgerEndIndex() < 0) {
            UnsyncedFiles.replace(marker(), "This broker started with an empty log, and has not caught up yet.\n");
        }
        if (Files.exists(marker())) {
            Set<String> others = new HashSet<>(Broker.raft.getPeerMap().keySet());
            others.remove(Broker.raft.getSelfId());
            refill = new Refill(others);
        }
    }

    public static boolean mayVote(VoteRequest request) {
        Refill rules = refill;
        if (rules == null) {
            return true;
        }
        LogEnd log = new LogEnd(request.getLedgerEndTerm(), request.getLedgerEndIndex());
        rules.heardCandidate(request.getLeaderId(), request.getTerm(), log);
        explain(rules.unheardCandidates());
        return rules.mayVoteFor(request.getTerm(), log);
    }

    public static boolean mayHaveVotedIn(long term) {
        Refill rules = refill;
        return rules != null && rules.mayHaveVotedIn(term);
    }

    private static synchronized void explain(Set<String> unheard) {
        if (refill == null || unheard.isEmpty() || !Broker.raft.isCandidate()) {
            Broker.waitsNoLonger(KIND);
            return;
        }
        String cause = Broker.raft.getSelfId() + " is new or has lost its store, so it does not vote until it has heard from "
            + String.join(" and ", unheard);
        Broker.waits(KIND, cause, "A broker has lost its store");
    }

    public static boolean mayFollow(HeartBeatRequest request) {
        Refill rules = refill;
        // DLedger refuses an outdated heartbeat. "rmqkit status" sends one in the name of another broker, to learn the term.
        if (rules == null || request.getTerm() < Broker.raft.currTerm()) {
            return true;
        }
        rules.heardTerm(request.getLeaderId(), request.getTerm());
        explain(rules.unheardCandidates());
        return rules.mayFollow(request.getTerm());
    }

    /** The answers are in the order of the peers. One that never arrived has the term -1. */
    public static void learnTerms(List<CompletableFuture<VoteResponse>> answers) {
        Refill rules = refill;
        if (rules == null) {
            return;
        }
        Iterator<CompletableFuture<VoteResponse>> answerOfPeer = answers.iterator();
        for (String peer : Broker.raft.getPeerMap().keySet()) {
            answerOfPeer.next().thenAccept(answer -> {
                if (answer.getCode() == DLedgerResponseCode.SUCCESS.getCode() && answer.getTerm() >= 0) {
                    rules.heardTerm(peer, answer.getTerm());
                }
            });
        }
    }

    public static void endIfCaughtUp(long term, long committedIndex) {
        Refill rules = refill;
        if (rules == null) {
            return;
        }
        MemberState raft = Broker.raft;
        if (rules.hasCaughtUp(term, committedIndex, new LogEnd(raft.getLedgerEndTerm(), raft.getLedgerEndIndex()))) {
            end();
        }
    }

    /** Also for a new leader, because its election proves that it lacks nothing. */
    static void end() {
        if (refill == null) {
            return;
        }
        try {
            UnsyncedFiles.syncFiles(UnsafeTruncation.logFilesFrom(0));
            Files.deleteIfExists(marker());
            UnsyncedFiles.syncFolder(Broker.raftFolder());
        } catch (IOException e) {
            Broker.halt("cannot sync the log", e);
        }
        synchronized (EmptyVoter.class) {
            refill = null;
            Broker.waitsNoLonger(KIND);
        }
    }
}
