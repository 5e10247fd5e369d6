package rmqkit.simulator.node;

import io.netty.channel.Channel;
import java.io.IOException;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.remoting.ChannelEventListener;
import org.apache.rocketmq.remoting.InvokeCallback;
import org.apache.rocketmq.remoting.exception.RemotingConnectException;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.netty.NettyClientConfig;
import org.apache.rocketmq.remoting.netty.NettyRemotingAbstract;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.simulator.Calls;
import rmqkit.simulator.Network;
import rmqkit.simulator.Pool;

/** Stands for NettyRemotingClient. RocketMQ's own code matches the answers, and notices those that are late. */
public final class Client extends NettyRemotingAbstract implements Network.Receiver {
    private final Pool pool = new Pool();
    private final Map<String, Channel> channels = new HashMap<>();

    public Client(NettyClientConfig config, ChannelEventListener unused) {
        super(config.getClientOnewaySemaphoreValue(), config.getClientAsyncSemaphoreValue());
    }

    public void start() {
        pool.scheduleAtFixedRate(this::scanResponseTable, 3, 1, TimeUnit.SECONDS);
    }

    public void invokeAsync(String address, RemotingCommand request, long timeoutMs, InvokeCallback callback)
            throws InterruptedException, RemotingException {
        Channel channel = channels.get(address);
        if (channel == null || !channel.isActive()) {
            try {
                channel = Calls.connect(address, this, this::failFast);
            } catch (IOException e) {
                throw new RemotingConnectException(address, e);
            }
            channels.put(address, channel);
        }
        invokeAsyncImpl(channel, request, timeoutMs, callback);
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
