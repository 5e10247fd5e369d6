import java.io.FileDescriptor;
import java.io.IOException;
import java.lang.reflect.Method;
import java.nio.channels.SocketChannel;
import sun.nio.ch.EPollSelectorProvider;
import sun.nio.ch.Net;
import sun.nio.ch.SelChImpl;

/**
 * Makes Linux close an outgoing connection whose data is not acknowledged for rmqkit.tcpTimeoutMs.
 *
 * <p>If a peer comes back at another address, nothing resets the old connection, and DLedger goes on using it for minutes:
 * NettyRemotingClient closes a connection only when a synchronous request times out. Java has no API for this option.
 */
public final class TcpTimeout extends EPollSelectorProvider {
    private static final int IPPROTO_TCP = 6;
    private static final int TCP_USER_TIMEOUT = 18;

    private final int timeoutMs = Integer.getInteger("rmqkit.tcpTimeoutMs");
    private final Method setOption;

    public TcpTimeout() throws NoSuchMethodException {
        setOption = Net.class.getDeclaredMethod(
            "setIntOption0", FileDescriptor.class, boolean.class, int.class, int.class, int.class, boolean.class);
        setOption.setAccessible(true);
    }

    @Override
    public SocketChannel openSocketChannel() throws IOException {
        SocketChannel channel = super.openSocketChannel();
        try {
            setOption.invoke(null, ((SelChImpl) channel).getFD(), false, IPPROTO_TCP, TCP_USER_TIMEOUT, timeoutMs, false);
        } catch (ReflectiveOperationException error) {
            channel.close();
            throw new IOException("RMQ_TCP_TIMEOUT_MS does not work here", error);
        }
        return channel;
    }
}
