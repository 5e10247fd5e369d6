import java.io.IOException;
import java.net.BindException;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.Arrays;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.common.protocol.header.SendMessageRequestHeader;
import org.apache.rocketmq.remoting.netty.NettyClientConfig;
import org.apache.rocketmq.remoting.netty.NettyRemotingClient;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.BrokerLauncher;

/**
 * Starts a DLedger group of one RocketMQ 4 broker, and exits with 0 when it has acknowledged a message. The argument is
 * the path of the broker.conf to write.
 */
public final class BrokerCheck {
    private static final int TIMEOUT_MS = 60_000;
    /** Every broker has this topic. */
    private static final String TOPIC = "BenchmarkTest";

    public static void main(String[] args) {
        // halt() does not wait for the broker's threads, or for its shutdown of several seconds.
        try {
            int port = freeListenPort();
            Files.write(Paths.get(args[0]), Arrays.asList(
                "brokerIP1=127.0.0.1",
                "listenPort=" + port,
                "enableDLegerCommitLog=true",
                "dLegerGroup=check",
                "dLegerSelfId=n0",
                "dLegerPeers=n0-127.0.0.1:" + (port - 1)));
            BrokerLauncher.main(new String[] {"-c", args[0]});
            sendUntilAcknowledged("127.0.0.1:" + port);
            Runtime.getRuntime().halt(0);
        } catch (Throwable error) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    /** Returns the last of three free ports in a row. A broker also listens on listenPort - 2. */
    private static int freeListenPort() throws IOException {
        for (int attempt = 1; ; attempt++) {
            try (ServerSocket listen = new ServerSocket(0);
                ServerSocket raft = new ServerSocket(listen.getLocalPort() - 1);
                ServerSocket vip = new ServerSocket(listen.getLocalPort() - 2)) {
                return listen.getLocalPort();
            } catch (BindException taken) {
                if (attempt == 100) {
                    throw taken;
                }
            }
        }
    }

    /** A broker refuses messages until it is elected. */
    private static void sendUntilAcknowledged(String address) throws Exception {
        NettyRemotingClient client = new NettyRemotingClient(new NettyClientConfig());
        client.start();
        long deadline = System.currentTimeMillis() + TIMEOUT_MS;
        RemotingCommand response;
        do {
            response = client.invokeSync(address, sendRequest(), TIMEOUT_MS);
            if (response.getCode() == ResponseCode.SUCCESS) {
                return;
            }
            Thread.sleep(100);
        } while (System.currentTimeMillis() < deadline);
        throw new IOException("messages are refused with code " + response.getCode() + ": " + response.getRemark());
    }

    private static RemotingCommand sendRequest() {
        SendMessageRequestHeader header = new SendMessageRequestHeader();
        header.setProducerGroup("check");
        header.setTopic(TOPIC);
        header.setDefaultTopic(TOPIC);
        header.setDefaultTopicQueueNums(1);
        header.setQueueId(0);
        header.setSysFlag(0);
        header.setFlag(0);
        header.setBornTimestamp(System.currentTimeMillis());
        RemotingCommand request = RemotingCommand.createRequestCommand(RequestCode.SEND_MESSAGE, header);
        request.setBody(new byte[1]);
        return request;
    }
}
