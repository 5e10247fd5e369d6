package rmqkit.fixes.metadata;

import io.openmessaging.storage.dledger.AppendFuture;
import io.openmessaging.storage.dledger.protocol.AppendEntryResponse;
import java.util.concurrent.CompletableFuture;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Patch;
import rmqkit.fixes.raft.Raft;

/**
 * A part of {@link StaleMetadata}. If a full disk or a handover interrupts a batch, its first messages stay in the log, but
 * RocketMQ gives their offsets to the next messages, too. So the term ends, and the next leader reads the ends from the log.
 */
public final class PartialBatch {
    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "handleAppend", order = 1)
    static class EndTerm {
        @Advice.OnMethodEnter
        static void enter() {
            Metadata.get().append.begin(Thread.currentThread());
        }

        @Advice.OnMethodExit
        static void exit(@Advice.Return CompletableFuture<AppendEntryResponse> answer) {
            if (Metadata.get().append.mustEndTerm(((AppendFuture<?>) answer).getPos(), Raft.get().state.isLeader())) {
                Raft.get().campaign(Raft.get().state.currTerm());
            }
        }
    }

    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = "appendAsLeader", order = 1)
    static class Notice {
        @Advice.OnMethodExit
        static void exit() {
            Metadata.get().append.wroteEntry(Thread.currentThread());
        }
    }
}
