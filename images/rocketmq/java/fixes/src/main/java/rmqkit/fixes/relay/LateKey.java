package rmqkit.fixes.relay;

import io.netty.buffer.ByteBuf;
import java.io.File;
import java.util.HashSet;
import java.util.Set;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.remoting.netty.NettyRemotingServer;
import org.apache.rocketmq.remoting.netty.TlsSystemConfig;
import rmqkit.fixes.Patch;

/**
 * A part of {@link OutdatedRoute}. Without a certificate, each of a broker's three servers generates a key for TLS, which takes
 * longer than the rest of a start. Now it does that for the first client that uses TLS.
 */
public final class LateKey {
    private static final byte TLS_HANDSHAKE = 0x16;

    private final Set<NettyRemotingServer> asked = new HashSet<>();

    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingServer", method = "loadSslContext")
    static class NotYet {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.This NettyRemotingServer server) {
            return Relay.get().key.canWait(server);
        }
    }

    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingServer$HandshakeHandler", method = "channelRead0")
    static class Now {
        @Advice.OnMethodEnter
        static void enter(@Advice.FieldValue("this$0") NettyRemotingServer server, @Advice.Argument(1) ByteBuf firstBytes) {
            provideIfWanted(server, firstBytes);
        }
    }

    public static void provideIfWanted(NettyRemotingServer server, ByteBuf firstBytes) {
        if (firstBytes.getByte(0) == TLS_HANDSHAKE) {
            Relay.get().key.provide(server);
        }
    }

    public synchronized boolean canWait(NettyRemotingServer server) {
        return TlsSystemConfig.tlsTestModeEnable && !new File(TlsSystemConfig.tlsConfigFile).exists() && !asked.contains(server);
    }

    private synchronized void provide(NettyRemotingServer server) {
        if (canWait(server)) {
            asked.add(server);
            server.loadSslContext();
        }
    }
}
