package rmqkit.fixes.raft;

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
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.SyncedFiles;
import rmqkit.rules.LogEnd;
import rmqkit.rules.Refill;

/**
 * A broker that has lost its store votes for any candidate, whose log then replaces the last good copy. With this fix, it
 * obeys {@link Refill} until it has caught up. A file marks that time, so that it outlasts a restart.
 */
@Fix
public final class EmptyVoter {
    private static final String KIND = "refilling";

    private final Raft raft;
    /** Null if this broker has all that it ever acknowledged. */
    private volatile Refill refill;

    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "startup", order = 3)
    static class Start {
        @Advice.OnMethodEnter
        static void enter() throws IOException {
            Raft.get().emptyVoter.start();
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "handleVote", order = 1)
    static class Abstain {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) VoteRequest request) {
            return !Raft.get().emptyVoter.mayVote(request);
        }

        /** The result is UNKNOWN, as if this broker were down. So the candidate tries again in the same term. */
        @Advice.OnMethodExit
        static void exit(@Advice.Enter boolean skipped, @Advice.Return(readOnly = false) CompletableFuture<VoteResponse> answer) {
            if (skipped) {
                answer = CompletableFuture.completedFuture(new VoteResponse().term(Raft.get().state.currTerm()));
            }
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "handleHeartBeat")
    static class IgnoreLeader {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) HeartBeatRequest request) {
            return !Raft.get().emptyVoter.mayFollow(request);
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
            Raft.get().emptyVoter.learnTerms(answers);
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "updateCommittedIndex", order = 3)
    static class AfterLeadersRequest {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) long term, @Advice.Argument(1) long committedIndex) {
            Raft.get().emptyVoter.endIfCaughtUp(term, committedIndex);
        }
    }

    EmptyVoter(Raft raft) {
        this.raft = raft;
    }

    private Path marker() {
        return raft.folder().resolve("rmqkit.refilling");
    }

    /** Before the start. */
    void mark() throws IOException {
        SyncedFiles.replace(marker(), "This broker started with an empty or incomplete store, and has not caught up yet.\n");
    }

    public void start() throws IOException {
        if (raft.entries.getLedgerEndIndex() < 0) {
            mark();
        }
        if (Files.exists(marker())) {
            Set<String> others = new HashSet<>(raft.state.getPeerMap().keySet());
            others.remove(raft.state.getSelfId());
            refill = new Refill(others);
        }
    }

    public boolean mayVote(VoteRequest request) {
        Refill rules = refill;
        if (rules == null) {
            return true;
        }
        LogEnd log = new LogEnd(request.getLedgerEndTerm(), request.getLedgerEndIndex());
        rules.heardCandidate(request.getLeaderId(), request.getTerm(), log);
        explain(rules.unheardCandidates());
        // DLedger refuses an outdated term. Only that refusal tells the candidate, which may have the best log, of the new one.
        return request.getTerm() < raft.state.currTerm() || rules.mayVoteFor(request.getTerm(), log);
    }

    public boolean mayHaveVotedIn(long term) {
        Refill rules = refill;
        return rules != null && rules.mayHaveVotedIn(term);
    }

    private synchronized void explain(Set<String> unheard) {
        if (refill == null || unheard.isEmpty() || !raft.state.isCandidate()) {
            raft.waitsNoLonger(KIND);
            return;
        }
        String cause = raft.state.getSelfId() + " is new or has lost its store, so it does not vote until it has heard from "
            + String.join(" and ", unheard);
        raft.waits(KIND, cause, "A broker has lost its store");
    }

    public boolean mayFollow(HeartBeatRequest request) {
        Refill rules = refill;
        // DLedger refuses an outdated heartbeat. "rmqkit status" sends one in the name of another broker, to learn the term.
        if (rules == null || request.getTerm() < raft.state.currTerm()) {
            return true;
        }
        rules.heardTerm(request.getLeaderId(), request.getTerm());
        explain(rules.unheardCandidates());
        return rules.mayFollow(request.getTerm());
    }

    /** The answers are in the order of the peers. One that never arrived has the term -1. */
    public void learnTerms(List<CompletableFuture<VoteResponse>> answers) {
        Refill rules = refill;
        if (rules == null) {
            return;
        }
        Iterator<CompletableFuture<VoteResponse>> answerOfPeer = answers.iterator();
        for (String peer : raft.state.getPeerMap().keySet()) {
            answerOfPeer.next().thenAccept(answer -> {
                if (answer.getCode() == DLedgerResponseCode.SUCCESS.getCode() && answer.getTerm() >= 0) {
                    rules.heardTerm(peer, answer.getTerm());
                }
            });
        }
    }

    public void endIfCaughtUp(long term, long committedIndex) {
        Refill rules = refill;
        if (rules == null) {
            return;
        }
        if (rules.hasCaughtUp(term, committedIndex, new LogEnd(raft.state.getLedgerEndTerm(), raft.state.getLedgerEndIndex()))) {
            end();
        }
    }

    /** Also for a new leader, because its election proves that it lacks nothing. */
    public void end() {
        if (refill == null) {
            return;
        }
        try {
            SyncedFiles.syncFiles(raft.logFilesFrom(0));
            Files.deleteIfExists(marker());
            SyncedFiles.syncFolder(raft.folder());
        } catch (IOException e) {
            Jvm.halt("cannot sync the log", e);
        }
        synchronized (this) {
            refill = null;
            raft.waitsNoLonger(KIND);
        }
    }
}
