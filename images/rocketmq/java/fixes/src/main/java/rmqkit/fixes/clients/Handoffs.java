package rmqkit.fixes.clients;

import io.netty.channel.Channel;
import io.netty.channel.ChannelHandlerContext;
import io.netty.handler.flush.FlushConsolidationHandler;
import io.netty.util.concurrent.DefaultEventExecutorGroup;
import java.util.concurrent.CompletableFuture;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.broker.processor.SendMessageProcessor;
import org.apache.rocketmq.remoting.netty.NettyRemotingClient;
import org.apache.rocketmq.remoting.netty.RemotingResponseCallback;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Patch;

/** A part of SlowReplication: RocketMQ hands steps that never block to other threads, which costs more than they do. */
public final class Handoffs {
    /** Without this pool, which has no threads yet, Netty decodes and encodes on the thread that reads and writes. */
    @Patch(type = {Patch.ROCKETMQ + "remoting.netty.NettyRemotingServer", Patch.ROCKETMQ + "remoting.netty.NettyRemotingClient"}, method = "start")
    static class NoThreadsForCodecs {
        @Advice.OnMethodExit
        static void exit(@Advice.FieldValue(value = "defaultEventExecutorGroup", readOnly = false) DefaultEventExecutorGroup codecs) {
            codecs = null;
        }
    }

    /** This step can block: it needs a lock that another thread holds while it looks up a host's name. */
    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingClient", method = "closeChannel", arguments = 1)
    static class CloseElsewhere {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.This NettyRemotingClient client, @Advice.Argument(0) Channel connection) {
            return closesElsewhere(client, connection);
        }
    }

    /** A commit acknowledges many messages, whose answers can share a system call. */
    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingServer$NettyConnectManageHandler", method = "channelActive")
    static class WriteAnswersTogether {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) ChannelHandlerContext connection) {
            int mostAnswers = FlushConsolidationHandler.DEFAULT_EXPLICIT_FLUSH_AFTER_FLUSHES;
            connection.pipeline().addFirst(new FlushConsolidationHandler(mostAnswers, true));
        }
    }

    @Patch(type = Patch.ROCKETMQ + "broker.processor.SendMessageProcessor", method = "asyncProcessRequest", arguments = 3)
    static class AnswerAtOnce {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(
                @Advice.This SendMessageProcessor processor,
                @Advice.Argument(0) ChannelHandlerContext connection,
                @Advice.Argument(1) RemotingCommand request,
                @Advice.Argument(2) RemotingResponseCallback client) throws Exception {
            answer(processor.asyncProcessRequest(connection, request), client);
            return true;
        }
    }

    public static boolean closesElsewhere(NettyRemotingClient client, Channel connection) {
        if (connection == null || !connection.eventLoop().inEventLoop()) {
            return false;
        }
        CompletableFuture.runAsync(() -> client.closeChannel(connection));
        return true;
    }

    public static void answer(CompletableFuture<RemotingCommand> answer, RemotingResponseCallback client) {
        answer.thenAccept(client::callback);
    }
}
