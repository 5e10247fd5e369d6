package rmqkit.fixes.relay;

import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.broker.BrokerController;
import org.apache.rocketmq.broker.client.ClientHousekeepingService;
import org.apache.rocketmq.remoting.RemotingServer;
import org.apache.rocketmq.remoting.netty.NettyRemotingServer;
import org.apache.rocketmq.store.config.MessageStoreConfig;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * A part of {@link OutdatedRoute}. After a crash, clients still have this broker's address, so it opens its main port before it
 * loads its store. Until it has started, it asks the other brokers in turn whether they are the master.
 */
public final class EarlyPort {
    /** Null after a clean stop. */
    public RemotingServer server;
    private final List<String> peers = new ArrayList<>();
    private final AtomicInteger turn = new AtomicInteger();

    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "initialize", order = 2)
    static class Open {
        @Advice.OnMethodEnter
        static void enter(@Advice.This BrokerController starting, @Advice.FieldValue("clientHousekeepingService") ClientHousekeepingService listener) {
            Relay.get().earlyPort.openAfterCrash(starting, listener);
        }
    }

    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "registerProcessor")
    static class Adopt {
        @Advice.OnMethodEnter
        static void enter(@Advice.FieldValue(value = "remotingServer", readOnly = false) RemotingServer created) {
            RemotingServer early = Relay.get().earlyPort.server;
            if (early != null) {
                created.shutdown();
                created = early;
            }
        }
    }

    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingServer", method = "start", order = -1)
    static class Start {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.This RemotingServer starting) {
            return Relay.get().earlyPort.isOpen(starting);
        }
    }

    public void openAfterCrash(BrokerController starting, ClientHousekeepingService listener) {
        MessageStoreConfig config = starting.getMessageStoreConfig();
        if (!Files.exists(Paths.get(config.getStorePathRootDir(), "abort"))) {
            return;
        }
        for (String peer : config.getdLegerPeers().split(";", -1)) {
            if (peer.contains("-") && !peer.startsWith(config.getdLegerSelfId() + "-")) {
                peers.add(peer.substring(peer.indexOf('-') + 1));
            }
        }
        NettyRemotingServer early = new NettyRemotingServer(starting.getNettyServerConfig(), listener);
        early.start();
        server = early;
    }

    /** RocketMQ starts its main server when the store runs, and all handlers and accounts are in place. */
    public boolean isOpen(RemotingServer starting) {
        if (starting == Broker.get().controller.getRemotingServer()) {
            Relay.get().isStarted = true;
        }
        return starting == server;
    }

    String anyPeer() {
        return peers.isEmpty() ? null : peers.get(Math.floorMod(turn.getAndIncrement(), peers.size()));
    }
}
