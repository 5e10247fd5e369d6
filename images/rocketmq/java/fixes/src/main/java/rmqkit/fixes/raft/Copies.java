package rmqkit.fixes.raft;

import io.netty.channel.ChannelHandlerContext;
import java.nio.ByteBuffer;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.netty.NettyRequestProcessor;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RemotingSysResponseCode;
import rmqkit.rules.Slot;

/** A part of {@link DamagedLog}: replicas give each other intact entries on Raft's port, whatever their roles. */
final class Copies implements NettyRequestProcessor {
    private static final int REQUEST_CODE = 31005;
    private static final int TIMEOUT_MS = 3000;

    static final class Answer {
        /** As they are stored, from the requested one on. Empty if the peer has no intact copy of that. */
        final ByteBuffer entries;
        final long position;
        final long committedIndex;

        Answer(ByteBuffer entries, long position, long committedIndex) {
            this.entries = entries;
            this.position = position;
            this.committedIndex = committedIndex;
        }
    }

    private final Raft raft;

    Copies(Raft raft) {
        this.raft = raft;
    }

    void serve() {
        raft.port.getRemotingServer().registerProcessor(REQUEST_CODE, this, null);
    }

    /** Null if the peer does not answer, or lacks this fix. */
    Answer ask(String peer, long index) {
        RemotingCommand request = RemotingCommand.createRequestCommand(REQUEST_CODE, null);
        request.addExtField("group", raft.state.getGroup());
        request.addExtField("index", Long.toString(index));
        CompletableFuture<RemotingCommand> reply = new CompletableFuture<>();
        try {
            raft.port.getRemotingClient().invokeAsync(
                raft.state.getPeerAddr(peer), request, TIMEOUT_MS, future -> reply.complete(future.getResponseCommand()));
            RemotingCommand response = reply.get(TIMEOUT_MS, TimeUnit.MILLISECONDS);
            if (response == null || response.getCode() != RemotingSysResponseCode.SUCCESS) {
                return null;
            }
            ByteBuffer entries = ByteBuffer.wrap(response.getBody() == null ? new byte[0] : response.getBody());
            long position = Long.parseLong(response.getExtFields().get("position"));
            return new Answer(entries, position, Long.parseLong(response.getExtFields().get("committed")));
        } catch (RemotingException | InterruptedException | ExecutionException | TimeoutException e) {
            return null;
        }
    }

    @Override
    public RemotingCommand processRequest(ChannelHandlerContext peer, RemotingCommand request) {
        if (request.getExtFields() == null || !raft.state.getGroup().equals(request.getExtFields().get("group"))) {
            return RemotingCommand.createResponseCommand(RemotingSysResponseCode.SYSTEM_ERROR, "this is another group");
        }
        long index = Long.parseLong(request.getExtFields().get("index"));
        RemotingCommand response = RemotingCommand.createResponseCommand(RemotingSysResponseCode.SUCCESS, null);
        // Before the entries, because those that are not committed yet can still change.
        response.addExtField("committed", Long.toString(raft.entries.getCommittedIndex()));
        Slot first = raft.has(index) ? raft.files.sound(index) : null;
        response.addExtField("position", Long.toString(first == null ? -1 : first.position));
        if (first == null) {
            raft.damage.suspectEntry(index);
            return response;
        }
        response.setBody(LogFiles.read(raft.log, first.position, file -> {
            byte[] entries = new byte[raft.files.intactBytes(file, first.position)];
            file.get(entries);
            return entries;
        }));
        return response;
    }

    @Override
    public boolean rejectRequest() {
        return false;
    }
}
