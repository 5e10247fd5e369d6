package rmqkit.fixes.relay;

import io.netty.channel.ChannelOutboundInvoker;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** The frames of an uplink. All but the first are a client's own, so the master checks its signature and permissions. */
final class Frames {
    /** Opens an uplink on the Raft port, which is closed to clients. The answer comes when the leader is the master. */
    static final int OPEN = 51900;
    /** The answer to a request that was not carried out. It also ends the uplink, so that no later request overtakes it. */
    static final int NOT_MASTER = 51901;
    static final String CLIENT_HOST = "clientHost";
    static final String CLIENT_PORT = "clientPort";

    private Frames() {
    }

    /** Returns a copy with a number that is new in this process. */
    static RemotingCommand renumber(RemotingCommand request) {
        RemotingCommand copy = RemotingCommand.createRequestCommand(request.getCode(), null);
        copy.setLanguage(request.getLanguage());
        copy.setVersion(request.getVersion());
        copy.setFlag(request.getFlag());
        copy.setSerializeTypeCurrentRPC(request.getSerializeTypeCurrentRPC());
        copy.setExtFields(request.getExtFields());
        copy.setBody(request.getBody());
        return copy;
    }

    static void answer(ChannelOutboundInvoker connection, RemotingCommand request, RemotingCommand answer) {
        answer.setOpaque(request.getOpaque());
        answer.setSerializeTypeCurrentRPC(request.getSerializeTypeCurrentRPC());
        write(connection, answer);
    }

    static void answer(ChannelOutboundInvoker connection, RemotingCommand request, int code, String remark) {
        answer(connection, request, RemotingCommand.createResponseCommand(code, remark));
    }

    @SuppressWarnings("FutureReturnValueIgnored") // a failed write closes the connection
    static void write(ChannelOutboundInvoker connection, RemotingCommand frame) {
        connection.writeAndFlush(frame);
    }

    @SuppressWarnings("FutureReturnValueIgnored")
    static void close(ChannelOutboundInvoker connection) {
        connection.close();
    }
}
