package rmqkit.fixes.raft;

import io.netty.channel.Channel;
import io.openmessaging.storage.dledger.protocol.DLedgerRequestCode;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.protocol.PushEntryRequest;
import io.openmessaging.storage.dledger.protocol.PushEntryResponse;
import io.openmessaging.storage.dledger.store.file.DLedgerMmapFileStore;
import io.openmessaging.storage.dledger.store.file.SelectMmapBufferResult;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.remoting.exception.RemotingSendRequestException;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Patch;
import rmqkit.rules.Replication;

/**
 * A leader sends a follower a thousand entries at once, whatever their size, and runs out of memory. It also overlooks that a
 * follower has lost entries until a client writes. With this fix, it limits the bytes, and refills a follower at once.
 */
@Fix
public final class SlowCatchUp {
    /** An entry of DLedger's index begins with a magic number, and then has the position. */
    private static final int POSITION_IN_INDEX = 4;
    private static final Hidden COUNTS = Hidden.field(Patch.DLEDGER + "DLedgerEntryPusher", "peerWaterMarksByTerm");
    private static final Hidden DISPATCHERS = Hidden.field(Patch.DLEDGER + "DLedgerEntryPusher", "dispatcherMap");

    /** DLedger calls this method before each entry that it sends. */
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher", method = "checkAndFreshState")
    static class LimitBytes {
        @Advice.OnMethodExit
        static void exit(
                @Advice.Return boolean leads,
                @Advice.FieldValue("term") long term,
                @Advice.FieldValue("peerId") String peer,
                @Advice.FieldValue("writeIndex") long nextIndex,
                @Advice.FieldValue(value = "maxPendingSize", readOnly = false) int window) {
            if (leads && nextIndex <= Raft.get().state.getLedgerEndIndex()) {
                window = Replication.window(bytesBetween(Raft.get().pusher.getPeerWaterMark(term, peer) + 1, nextIndex));
            }
        }
    }

    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingAbstract", method = "invokeAsyncImpl")
    static class CloseCloggedConnection {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) Channel channel, @Advice.Argument(1) RemotingCommand request)
                throws RemotingSendRequestException {
            boolean isPush = request.getCode() == DLedgerRequestCode.PUSH.getCode();
            if (isPush && Replication.isClogged(channel.bytesBeforeWritable())) {
                throw new RemotingSendRequestException(String.valueOf(channel.remoteAddress())); // the caller closes it
            }
        }
    }

    /** DLedger never lowers what it has counted for a follower, and would count entries that the follower has lost. */
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher", method = "changeState", order = 1)
    static class CountAnewAfterComparison {
        @Advice.OnMethodEnter
        static void enter(
                @Advice.Argument(0) long index,
                @Advice.Argument(1) PushEntryRequest.Type state,
                @Advice.FieldValue("term") long term,
                @Advice.FieldValue("peerId") String peer) {
            if (state == PushEntryRequest.Type.APPEND) {
                count(term, peer, index);
            }
        }
    }

    /** DLedger would go on with an unfinished comparison in a later term, and make the follower drop entries that it has confirmed. */
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher", method = "changeState", order = 3)
    static class CompareFromTheEnd {
        @Advice.OnMethodEnter
        static void enter(@Advice.FieldValue(value = "compareIndex", readOnly = false) long compareIndex) {
            compareIndex = -1;
        }
    }

    /** A follower reports a gap only once. If that answer is late, it refuses each repetition of the entry for ever. */
    @Patch(type = Patch.DLEDGER + "DLedgerRpcNettyService", method = "push")
    static class NoticeLostEntries {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) PushEntryRequest request, @Advice.Return CompletableFuture<PushEntryResponse> answer) {
            if (request.getType() == PushEntryRequest.Type.COMMIT || request.getType() == PushEntryRequest.Type.APPEND) {
                compareIfShorter(request.getTerm(), request.getRemoteId(), answer);
            }
        }
    }

    /** Returns 0 if either entry has expired. DLedger then compares the logs again. */
    public static long bytesBetween(long index, long laterIndex) {
        if (laterIndex <= index) {
            return 0;
        }
        long start = positionOf(index);
        return start < 0 ? 0 : Math.max(positionOf(laterIndex) - start, 0);
    }

    /** Returns -1 if the entry has expired. */
    static long positionOf(long index) {
        if (index < Raft.get().entries.getLedgerBeginIndex()) {
            return -1;
        }
        int size = DLedgerMmapFileStore.INDEX_UNIT_SIZE;
        SelectMmapBufferResult entry = Raft.get().entries.getIndexFileList().getData(index * size, size);
        if (entry == null) {
            return -1;
        }
        try {
            return entry.getByteBuffer().getLong(POSITION_IN_INDEX);
        } finally {
            entry.release();
        }
    }

    @SuppressWarnings("unchecked")
    public static void count(long term, String peer, long index) {
        Map<Long, Map<String, Long>> counts = (Map<Long, Map<String, Long>>) COUNTS.get(Raft.get().pusher);
        Map<String, Long> ofTerm = counts.get(term);
        if (ofTerm != null) {
            ofTerm.put(peer, index);
        }
    }

    public static void compareIfShorter(long term, String peer, CompletableFuture<PushEntryResponse> answer) {
        long confirmed = Raft.get().pusher.getPeerWaterMark(term, peer);
        answer.thenAccept(follower -> {
            int code = follower.getCode();
            boolean namesItsEnd = code == DLedgerResponseCode.SUCCESS.getCode() || code == DLedgerResponseCode.REPEATED_PUSH.getCode();
            if (namesItsEnd && follower.getEndIndex() < confirmed) {
                Raft.compareAgain(((Map<?, ?>) DISPATCHERS.get(Raft.get().pusher)).get(peer));
            }
        });
    }
}
