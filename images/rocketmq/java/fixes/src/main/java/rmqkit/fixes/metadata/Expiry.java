package rmqkit.fixes.metadata;

import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Expiration;

/** A part of {@link StaleMetadata}: files expire only while the broker is up to date, because the retention may have changed. */
public final class Expiry implements Expiration.Replica {
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher", method = "updateCommittedIndex", order = 1)
    static class AfterLeadersRequest {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(1) long committedIndex) {
            heardLeader(committedIndex);
        }
    }

    @Patch(type = Patch.DLEDGER + "store.file.MmapFileList", method = "deleteExpiredFileByTime")
    static class OnlyIfUpToDate {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(3) boolean needsRoom) {
            return !mayDelete(needsRoom);
        }
    }

    public static void heardLeader(long committedIndex) {
        Metadata.get().expiration.heardLeader(committedIndex, Raft.get().state.getLedgerEndIndex(), System.nanoTime());
    }

    public static boolean mayDelete(boolean needsRoom) {
        return Metadata.get().expiration.mayDelete(needsRoom, new Expiry(), System.nanoTime());
    }

    @Override
    public boolean leads() {
        return Raft.get().state.isLeader();
    }

    @Override
    public boolean hasBegunTerm() {
        return Recorder.serving().isPresent();
    }

    @Override
    public long term() {
        return Raft.get().state.currTerm();
    }

    @Override
    public long firstIndex() {
        return Raft.get().entries.getLedgerBeginIndex();
    }

    @Override
    public long committedIndex() {
        return Raft.get().entries.getCommittedIndex();
    }

    @Override
    public long termOf(long index) {
        return Raft.get().entries.get(index).getTerm();
    }

    @Override
    public long undispatchedBytes() {
        return Broker.get().store.dispatchBehindBytes();
    }
}
