package rmqkit.fixes.raft;

import io.netty.channel.ChannelHandlerContext;
import io.openmessaging.storage.dledger.protocol.PushEntryRequest;
import java.io.IOException;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.remoting.netty.ResponseFuture;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;

/**
 * DLedger sends each entry in a request of its own, as JSON with a Base64 body (rocketmq #2278). With this fix, a
 * {@link BatchSender} sends the bytes of many entries to a {@link BatchReceiver}. DLedger still compares and truncates logs.
 */
@Fix
public final class SlowReplication {
    private final Raft raft;
    /** By the id of their follower. */
    private final Map<String, BatchSender> senders = new ConcurrentHashMap<>();

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher", method = "doWork")
    static class Send {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.This Thread dispatcher, @Advice.FieldValue("peerId") String follower) {
            return Raft.get().replication.senderOf(dispatcher, follower).work();
        }
    }

    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher", method = "changeState", order = 2)
    static class FollowComparisons {
        @Advice.OnMethodEnter
        static void enter(
                @Advice.This Thread dispatcher,
                @Advice.Argument(0) long index,
                @Advice.Argument(1) PushEntryRequest.Type state,
                @Advice.FieldValue("term") long term,
                @Advice.FieldValue("peerId") String follower) {
            BatchSender sender = Raft.get().replication.senderOf(dispatcher, follower);
            if (state == PushEntryRequest.Type.APPEND) {
                sender.begin(term, index);
            } else {
                sender.end();
            }
        }
    }

    /** On the network's thread, in place of a pool that could change the order. */
    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingAbstract", method = "processRequestCommand")
    static class Receive {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(
                @Advice.This Object server, @Advice.Argument(0) ChannelHandlerContext leader, @Advice.Argument(1) RemotingCommand request) {
            return request.getCode() == BatchReceiver.REQUEST_CODE && Raft.get().receiver.accept(server, leader, request);
        }
    }

    /** On the thread that also compares and truncates, so that neither overtakes an earlier batch. */
    @Patch(type = Patch.DLEDGER + "DLedgerEntryPusher$EntryHandler", method = "doWork")
    static class Store {
        @Advice.OnMethodEnter
        static void enter() {
            Raft.get().receiver.storeAll();
        }
    }

    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingAbstract", method = "executeInvokeCallback")
    static class CountAtOnce {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) ResponseFuture answer) {
            if (!(answer.getInvokeCallback() instanceof BatchSender.QuickCallback)) {
                return false;
            }
            answer.release();
            answer.executeInvokeCallback();
            return true;
        }
    }

    /** The entry is in the log by now, and the next one would get the same index. A batch would then carry the wrong one. */
    @Patch(type = Patch.DLEDGER + "store.file.MmapFileList", method = "append", arguments = 4)
    static class NoEntryWithoutIndex {
        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit(@Advice.This Object files, @Advice.Return long position, @Advice.Thrown Throwable error) {
            if (files == Raft.get().entries.getIndexFileList() && (position < 0 || error != null)) {
                Jvm.halt("cannot write the index of the log", error == null ? new IOException("no new file") : error);
            }
        }
    }

    SlowReplication(Raft raft) {
        this.raft = raft;
    }

    public BatchSender senderOf(Thread dispatcher, String follower) {
        return senders.computeIfAbsent(follower, id -> new BatchSender(raft, dispatcher, id));
    }

    void noticeEntry() {
        senders.values().forEach(BatchSender::noticeEntry);
    }
}
