package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.protocol.PushEntryRequest;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;

/**
 * If a follower answers too late, the leader repeats those entries one at a time. The follower looks for repeated entries
 * only once a second, so replication stalls for minutes. With this fix, it looks at once.
 */
@Fix
public final class LateAnswers {
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryHandler", method = "handlePush")
    static class AnswerRepeatedEntry {
        @Advice.OnMethodExit
        static void exit(
                @Advice.Argument(0) PushEntryRequest request,
                @Advice.FieldValue(value = "lastCheckFastForwardTimeMs", readOnly = false) long lookedAtMs) {
            boolean isAppend = request.getType() == PushEntryRequest.Type.APPEND;
            if (isAppend && request.getLastEntryIndex() <= Raft.get().state.getLedgerEndIndex()) {
                lookedAtMs = 0;
            }
        }
    }
}
