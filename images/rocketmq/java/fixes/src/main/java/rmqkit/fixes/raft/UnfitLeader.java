package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.LeadershipTransferRequest;
import io.openmessaging.storage.dledger.protocol.LeadershipTransferResponse;
import io.openmessaging.storage.dledger.store.file.MmapFile;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;

/**
 * Only heartbeats decide who leads, so a leader that cannot store or deliver messages stops its whole group. With this fix, it
 * hands over to a follower that can. If there is none, it stays, so that consumers have a master.
 */
@Fix
public final class UnfitLeader {
    private static final int PAUSE_MS = 500;
    private static final int ANSWER_TIMEOUT_S = 1;
    private static final long RETRY_NS = TimeUnit.SECONDS.toNanos(5);

    private final Raft raft;
    /** Nothing says when the cause has gone, but a file that is still needed is tried again. */
    private volatile long lacksFileUntilNs = System.nanoTime();
    private long nextAttemptNs = System.nanoTime();
    private String said = "";

    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "startup", order = 4)
    static class Watch {
        @Advice.OnMethodExit
        static void exit() {
            Raft.get().fitness.start();
        }
    }

    /** The leader gets this request first, and passes it on to its successor. */
    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "handleLeadershipTransfer")
    static class RefuseToLead {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) LeadershipTransferRequest request) {
            Raft raft = Raft.get();
            return raft.state.getSelfId().equals(request.getTransfereeId()) && raft.fitness.obstacle().isPresent();
        }

        @Advice.OnMethodExit
        static void exit(
                @Advice.Enter boolean skipped, @Advice.Return(readOnly = false) CompletableFuture<LeadershipTransferResponse> answer) {
            if (skipped) {
                answer = CompletableFuture.completedFuture(new LeadershipTransferResponse().code(DLedgerResponseCode.LEADER_NOT_READY.getCode()));
            }
        }
    }

    /** This fails for any reason that prevents a new file, such as a lack of inodes or of descriptors. */
    @Patch(type = Patch.DLEDGER + "store.file.MmapFileList", method = "doCreateMappedFile")
    static class NoticeMissingFile {
        @Advice.OnMethodExit
        static void exit(@Advice.Return MmapFile created) {
            Raft.get().fitness.createdFile(created != null);
        }
    }

    UnfitLeader(Raft raft) {
        this.raft = raft;
    }

    public void start() {
        Jvm.repeat("rmqkit-fitness", PAUSE_MS, this::check);
    }

    public void createdFile(boolean succeeded) {
        lacksFileUntilNs = System.nanoTime() + (succeeded ? 0 : RETRY_NS);
    }

    /** Why this replica cannot do a leader's work. */
    public Optional<String> obstacle() {
        boolean lacksFile = System.nanoTime() - lacksFileUntilNs < 0;
        if (lacksFile) {
            return Optional.of("it cannot create the next file of its log");
        }
        if (raft.damage.hasDamage()) {
            return Optional.of("its log is damaged");
        }
        return raft.host.obstacle();
    }

    /** Nothing can be appended during a real request, which would fail consumers' commits. So this one names a term that never was. */
    private boolean wouldLead(String follower) {
        LeadershipTransferRequest request = new LeadershipTransferRequest();
        request.setGroup(raft.state.getGroup());
        request.setRemoteId(follower);
        request.setTransferId(raft.state.getSelfId());
        request.setTransfereeId(follower);
        request.setTakeLeadershipLedgerIndex(-1);
        request.setTerm(-1);
        try {
            int code = raft.port.leadershipTransfer(request).get(ANSWER_TIMEOUT_S, TimeUnit.SECONDS).getCode();
            return code == DLedgerResponseCode.INCONSISTENT_TERM.getCode();
        } catch (Exception noAnswer) {
            return false;
        }
    }

    private void check() {
        Optional<String> obstacle = obstacle(); // also on a follower, because the host watches for changes
        if (!obstacle.isPresent() || !raft.state.isLeader()) {
            said = "";
        } else if (System.nanoTime() - nextAttemptNs >= 0) {
            String text = "this leader cannot work, because " + obstacle.get() + ": " + NoHandover.attempt(this::wouldLead);
            nextAttemptNs = System.nanoTime() + RETRY_NS;
            if (!text.equals(said)) {
                said = text;
                Jvm.say(text);
            }
        }
    }
}
