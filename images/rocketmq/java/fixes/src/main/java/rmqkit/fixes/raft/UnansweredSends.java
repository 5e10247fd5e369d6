package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.protocol.AppendEntryResponse;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Patch;

/**
 * A leader that loses its office never answers the sends that still wait for a majority. Their clients spend their whole timeout,
 * and then have no time for a retry. With this fix, it answers at once, as DLedger would only if it were elected again.
 */
@Fix
public final class UnansweredSends {
    private static final Hidden PENDING = Hidden.field(Patch.DLEDGER + "DLedgerEntryPusher", "pendingAppendResponsesByTerm");

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$QuorumAckChecker", method = "doWork")
    static class AnswerWithoutOffice {
        @Advice.OnMethodEnter
        static void enter() {
            answerIfDeposed();
        }
    }

    /** The next leader may still commit these entries, so the answer is no refusal. Clients get SYSTEM_ERROR. */
    @SuppressWarnings("unchecked")
    public static void answerIfDeposed() {
        Raft raft = Raft.get();
        if (raft.state.isLeader()) {
            return;
        }
        for (Object pending : ((Map<?, ?>) PENDING.get(raft.pusher)).values()) {
            Map<Long, CompletableFuture<AppendEntryResponse>> ofTerm = (Map<Long, CompletableFuture<AppendEntryResponse>>) pending;
            ofTerm.forEach((index, waiting) -> {
                AppendEntryResponse answer = new AppendEntryResponse();
                answer.setIndex(index);
                answer.setCode(DLedgerResponseCode.TERM_CHANGED.getCode());
                waiting.complete(answer);
                ofTerm.remove(index, waiting);
            });
        }
    }
}
