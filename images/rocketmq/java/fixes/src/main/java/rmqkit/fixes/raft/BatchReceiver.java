package rmqkit.fixes.raft;

import io.netty.channel.ChannelHandlerContext;
import io.openmessaging.storage.dledger.entry.DLedgerEntryCoder;
import io.openmessaging.storage.dledger.exception.DLedgerException;
import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import java.nio.ByteBuffer;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.SerializeType;

/** Stores the batches of a leader's {@link BatchSender}. The code of the answer is one of DLedger's. */
public final class BatchReceiver {
    /** The binary header has 15 bits for it, too few for DLedger's range. Another format needs another code, which older brokers refuse. */
    public static final int REQUEST_CODE = 31004;

    private final Raft raft;
    private final Queue<Runnable> waiting = new ConcurrentLinkedQueue<>();

    BatchReceiver(Raft raft) {
        this.raft = raft;
    }

    /** Without {@code entries}, it only asks whether the follower knows this request. */
    RemotingCommand request(String follower, long term, byte[] entries) {
        RemotingCommand request = RemotingCommand.createRequestCommand(REQUEST_CODE, null);
        request.setSerializeTypeCurrentRPC(SerializeType.ROCKETMQ);
        request.addExtField("group", raft.state.getGroup());
        request.addExtField("leader", raft.state.getSelfId());
        request.addExtField("follower", follower);
        request.addExtField("term", Long.toString(term));
        request.addExtField("committed", Long.toString(raft.entries.getCommittedIndex()));
        request.setBody(entries);
        return request;
    }

    /** Returns false on any port but Raft's. */
    public boolean accept(Object server, ChannelHandlerContext leader, RemotingCommand request) {
        if (server != raft.port.getRemotingServer()) {
            return false;
        }
        waiting.add(() -> {
            RemotingCommand answer = RemotingCommand.createResponseCommand(store(request).getCode(), null);
            answer.setSerializeTypeCurrentRPC(SerializeType.ROCKETMQ);
            answer.setOpaque(request.getOpaque());
            raft.syncing.whenOnDisk(() -> leader.writeAndFlush(answer));
        });
        raft.polling.handler.wakeup();
        return true;
    }

    public void storeAll() {
        for (Runnable batch = waiting.poll(); batch != null; batch = waiting.poll()) {
            batch.run();
        }
    }

    /** DLedger checks the role, the term, the leader, and the index and position of each entry. */
    private DLedgerResponseCode store(RemotingCommand request) {
        Map<String, String> fields = request.getExtFields();
        if (request.getBody() == null || fields == null) {
            return DLedgerResponseCode.UNEXPECTED_ARGUMENT;
        }
        if (!raft.state.getGroup().equals(fields.get("group")) || !raft.state.getSelfId().equals(fields.get("follower"))) {
            return DLedgerResponseCode.UNKNOWN_MEMBER;
        }
        try {
            long term = Long.parseLong(fields.get("term"));
            String leader = fields.get("leader");
            for (ByteBuffer entries = ByteBuffer.wrap(request.getBody()); entries.hasRemaining(); ) {
                raft.entries.appendAsFollower(DLedgerEntryCoder.decode(entries), term, leader);
            }
            raft.learnCommitted(term, Long.parseLong(fields.get("committed")));
            return DLedgerResponseCode.SUCCESS;
        } catch (RuntimeException e) {
            raft.polling.handler.getLogger().warn("refused a batch {}: {}", fields, e.toString());
            return e instanceof DLedgerException ? ((DLedgerException) e).getCode() : DLedgerResponseCode.INTERNAL_ERROR;
        }
    }
}
