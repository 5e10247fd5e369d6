package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.entry.DLedgerEntryCoder;
import io.openmessaging.storage.dledger.exception.DLedgerException;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.PushEntryRequest;
import java.nio.ByteBuffer;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.rules.Seal;

/**
 * Nothing checks an entry after it was written, so damage reaches consumers and followers. With this fix, each entry has a
 * {@link Seal}, and whatever reads one verifies it. The {@link Scrubber} replaces a damaged entry where it is. So the log never
 * gets shorter, and the replica still refuses its vote to one that lacks an entry that it has acknowledged.
 */
@Fix
public final class DamagedLog {
    @Patch(type = Patch.DLEDGER + "DLedgerServer", method = "startup", order = 5)
    static class Start {
        @Advice.OnMethodEnter
        static void enter() {
            sealNewEntries();
        }

        @Advice.OnMethodExit
        static void exit() {
            Raft.get().damage.start();
        }
    }

    /** DLedger compares logs with these methods, sends single entries, and finds the end of the committed ones. */
    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = {"get", "getEntryPosAndSize"})
    static class VerifyRead {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) Long index) {
            requireSound(index);
        }
    }

    /** The leader may lack this fix. */
    @Patch(type = Patch.DLEDGER + "store.file.DLedgerMmapFileStore", method = {"appendAsFollower", "truncate"}, order = -1)
    static class VerifyArrival {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) DLedgerEntry entry) {
            requireIntact(entry);
        }
    }

    /** The leader would take a damaged entry for another one, and make this follower drop it. */
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryHandler", method = "handleDoCompare", order = 1)
    static class RepairBeforeComparison {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(1) PushEntryRequest request) {
            Raft.get().damage.offer(request.getEntry(), request.getCommitIndex(), request.getLeaderId());
        }
    }

    /** It still votes, and follows into later terms. */
    @Patch(type = Patch.DLEDGER + "DLedgerLeaderElector", method = "maintainAsCandidate")
    static class NoCampaign {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.FieldValue("needIncreaseTermImmediately") boolean hasHeardLaterTerm) {
            return !hasHeardLaterTerm && Raft.get().damage.blocksCommits();
        }
    }

    /** The last hook, because RocketMQ's writes the position into the message. */
    public static void sealNewEntries() {
        Raft.get().entries.addAppendHook((entry, stored, bodyAt) -> stored.putLong(Seal.AT, Seal.of(stored, 0, entry.getSize())));
    }

    public static void requireSound(long index) {
        Raft raft = Raft.get();
        if (raft.damage.isStarted() && raft.files.isDamaged(index)) {
            raft.damage.suspectEntry(index);
            throw new DLedgerException(DLedgerResponseCode.DISK_ERROR, "entry " + index + " is damaged");
        }
    }

    public static void requireIntact(DLedgerEntry entry) {
        if (Raft.get().files.intactIn(encode(entry), 0, entry.getPos()) == null) {
            throw new DLedgerException(DLedgerResponseCode.DISK_ERROR, "the leader's entry " + entry.getIndex() + " is damaged");
        }
    }

    static ByteBuffer encode(DLedgerEntry entry) {
        ByteBuffer stored = ByteBuffer.allocate(entry.computeSizeInBytes());
        DLedgerEntryCoder.encode(entry, stored);
        return stored;
    }
}
