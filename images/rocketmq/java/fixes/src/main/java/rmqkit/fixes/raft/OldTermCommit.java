package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.PushEntryRequest;
import io.openmessaging.storage.dledger.protocol.PushEntryResponse;
import java.util.concurrent.CompletableFuture;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.rules.Leadership;

/**
 * A new leader commits an entry of an old term as soon as a majority has it, although a later leader can still overwrite it.
 * With this fix, such entries wait for the record with which StaleMetadata begins each term.
 */
@Fix
public final class OldTermCommit {
    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = "updateCommittedIndex", order = 2)
    static class OnlyOwnTerm {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) long term, @Advice.Argument(1) long index) {
            Leadership leadership = Raft.get().leadership;
            boolean isNoNews = index <= Raft.get().entries.getCommittedIndex(); // DLedger would log that every millisecond
            return isNoNews || (leadership != null && !leadership.mayCommit(term, index));
        }
    }

    /** A follower could otherwise add an entry of its old leader after the comparison, and commit it for the new one. */
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryHandler", method = "handleDoCompare")
    static class CompareOnlyInOwnTerm {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(
                @Advice.Argument(1) PushEntryRequest request, @Advice.Argument(2) CompletableFuture<PushEntryResponse> answer) {
            if (request.getTerm() == Raft.get().state.currTerm()) {
                return false;
            }
            PushEntryResponse refusal = new PushEntryResponse();
            refusal.setCode(DLedgerResponseCode.INCONSISTENT_TERM.getCode());
            answer.complete(refusal);
            return true;
        }
    }
}
