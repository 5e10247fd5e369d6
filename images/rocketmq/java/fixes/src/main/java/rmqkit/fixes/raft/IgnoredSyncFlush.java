package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.protocol.PushEntryRequest;
import io.openmessaging.storage.dledger.protocol.PushEntryResponse;
import java.util.concurrent.CompletableFuture;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;

/**
 * DLedger ignores flushDiskType=SYNC_FLUSH. With this fix, a replica counts towards the majority only when the entry is on
 * its disk. Brokers acknowledge and deliver only what the majority has.
 */
@Fix
public final class IgnoredSyncFlush {
    /** DLedger's own flushes, every 10 ms by default, then matter only for its index, which it can build again. */
    private static final int BACKGROUND_FLUSH_MS = 500;

    private final Raft raft;
    /** Null with ASYNC_FLUSH. */
    public GroupFlush flush;

    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "startup", order = 1)
    static class Start {
        @Advice.OnMethodEnter
        static void enter() {
            Raft.get().syncing.start();
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "handlePush")
    static class FollowerAnswersAfterFlush {
        @Advice.OnMethodExit
        static void exit(
                @Advice.Argument(0) PushEntryRequest request,
                @Advice.Return(readOnly = false) CompletableFuture<PushEntryResponse> answer) {
            if (Raft.get().syncing.flush != null && request.getType() != PushEntryRequest.Type.COMMIT) {
                answer = Raft.get().syncing.afterFlush(answer);
            }
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "updatePeerWaterMark", order = 2)
    static class LeaderCountsAfterFlush {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(
                @Advice.Argument(0) long term, @Advice.Argument(1) String peer, @Advice.Argument(2) long index) {
            GroupFlush flush = Raft.get().syncing.flush;
            if (flush == null || Thread.currentThread() == flush || !peer.equals(Raft.get().state.getSelfId())) {
                return false;
            }
            Raft.get().syncing.countAfterFlush(term, peer, index);
            return true;
        }
    }

    IgnoredSyncFlush(Raft raft) {
        this.raft = raft;
    }

    public void start() {
        if (!raft.host.syncsEntries()) {
            return;
        }
        raft.server.getDLedgerConfig().setFlushFileInterval(BACKGROUND_FLUSH_MS);
        flush = new GroupFlush(raft.log, raft.syncedEnd);
        flush.start();
    }

    public CompletableFuture<PushEntryResponse> afterFlush(CompletableFuture<PushEntryResponse> stored) {
        CompletableFuture<PushEntryResponse> flushed = new CompletableFuture<>();
        stored.thenAccept(answer -> flush.then(() -> flushed.complete(answer)));
        return flushed;
    }

    public void countAfterFlush(long term, String self, long index) {
        flush.then(() -> raft.countReplica(term, self, index));
    }

    /** Runs an action when everything that is in the log now is on disk, or at once with ASYNC_FLUSH. */
    void whenOnDisk(Runnable action) {
        if (flush == null) {
            action.run();
        } else {
            flush.then(action);
        }
    }
}
