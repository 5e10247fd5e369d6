package rmqkit.simulator.node;

import java.util.concurrent.ExecutorService;
import org.apache.rocketmq.remoting.ChannelEventListener;
import org.apache.rocketmq.remoting.common.Pair;
import org.apache.rocketmq.remoting.netty.NettyRemotingAbstract;
import org.apache.rocketmq.remoting.netty.NettyRequestProcessor;
import org.apache.rocketmq.remoting.netty.NettyServerConfig;
import rmqkit.simulator.Calls;
import rmqkit.simulator.Network;
import rmqkit.simulator.Pool;

/** Stands for NettyRemotingServer. RocketMQ's own code handles each request. */
public final class Server extends NettyRemotingAbstract implements Network.Receiver {
    private final ExecutorService pool = new Pool();

    public Server(NettyServerConfig config, ChannelEventListener unused) {
        super(config.getServerOnewaySemaphoreValue(), config.getServerAsyncSemaphoreValue());
    }

    public void registerProcessor(int code, NettyRequestProcessor processor, ExecutorService unused) {
        processorTable.put(code, new Pair<>(processor, pool));
    }

    /** Only for a line in the log. */
    public int localListenPort() {
        return 0;
    }

    public void start() {
        Calls.listen(this);
    }

    @Override
    public ChannelEventListener getChannelEventListener() {
        return null;
    }

    @Override
    public ExecutorService getCallbackExecutor() {
        return pool;
    }
}
