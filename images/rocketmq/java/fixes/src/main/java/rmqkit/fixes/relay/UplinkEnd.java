package rmqkit.fixes.relay;

import io.netty.channel.Channel;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.SimpleChannelInboundHandler;
import io.netty.util.AttributeKey;
import java.net.InetSocketAddress;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.raft.Raft;

/** Makes a connection to the Raft port that begins with {@link Frames#OPEN} look like the client's own. It never passes on. */
final class UplinkEnd extends SimpleChannelInboundHandler<RemotingCommand> {
    private static final int PAUSE_MS = 5;
    private static final String IS_UPLINK = "rmqkitUplink";
    /** RocketMQ keeps a copy of the address under this key. */
    private static final String ADDRESS_TEXT = "RemoteAddr";
    private static final Hidden ADDRESS = Hidden.field("io.netty.channel.AbstractChannel", "remoteAddress");

    /** Null until the uplink is open. */
    private Intake intake;
    private boolean hasRefused;

    static boolean isUplink(Channel channel) {
        return channel.hasAttr(AttributeKey.valueOf(IS_UPLINK));
    }

    @Override
    protected void channelRead0(ChannelHandlerContext connection, RemotingCommand frame) {
        if (intake != null) {
            serve(connection, frame);
        } else if (frame.getCode() == Frames.OPEN && !frame.isResponseType()) {
            open(connection, frame);
        } else {
            connection.fireChannelRead(frame);
            connection.pipeline().remove(this);
        }
    }

    /** RocketMQ takes the address for the accounts' whitelists and for a message's born host from the channel. */
    private void open(ChannelHandlerContext connection, RemotingCommand first) {
        Channel channel = connection.channel();
        ADDRESS.set(channel, new InetSocketAddress(first.getExtFields().get(Frames.CLIENT_HOST), (int) Kind.number(first, Frames.CLIENT_PORT)));
        channel.attr(AttributeKey.valueOf(ADDRESS_TEXT)).set(null);
        channel.attr(AttributeKey.valueOf(IS_UPLINK)).set(true);
        intake = new Intake();
        connection.pipeline().addBefore(connection.name(), null, intake);
        answerAsMaster(connection, first);
    }

    @SuppressWarnings("FutureReturnValueIgnored")
    private static void answerAsMaster(ChannelHandlerContext connection, RemotingCommand first) {
        if (Relay.get().isMaster()) {
            Frames.answer(connection, first, ResponseCode.SUCCESS, null);
        } else if (!Raft.get().state.isLeader()) {
            Frames.answer(connection, first, Frames.NOT_MASTER, null);
        } else if (connection.channel().isActive()) {
            connection.executor().schedule(() -> answerAsMaster(connection, first), PAUSE_MS, TimeUnit.MILLISECONDS);
        }
    }

    private void serve(ChannelHandlerContext connection, RemotingCommand frame) {
        if (frame.isResponseType()) {
            Relay.server().processResponseCommand(connection, frame);
            return;
        }
        Kind kind = Kind.of(frame);
        if (!Relay.get().isStarted || (kind != Kind.OWN && kind != Kind.PRESENCE && (hasRefused || !intake.admits(frame, kind)))) {
            hasRefused = true;
            Frames.answer(connection, frame, Frames.NOT_MASTER, null);
            return;
        }
        if (frame.isOnewayRPC()) { // the follower keeps each request until it has an answer
            Frames.answer(connection, frame, ResponseCode.SUCCESS, null);
        }
        intake.carryOut(connection, frame, true);
    }

    /** RocketMQ then forgets the producers and consumers of this connection. */
    @Override
    public void channelInactive(ChannelHandlerContext connection) throws Exception {
        if (intake != null && Relay.get().isStarted) {
            Channel channel = connection.channel();
            Relay.get().background.execute(() -> Relay.server().getChannelEventListener().onChannelClose(channel.remoteAddress().toString(), channel));
        }
        super.channelInactive(connection);
    }
}
