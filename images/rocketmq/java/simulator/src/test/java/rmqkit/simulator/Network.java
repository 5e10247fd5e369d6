package rmqkit.simulator;

import io.netty.channel.Channel;
import io.netty.channel.ChannelFuture;
import io.netty.channel.ChannelHandlerContext;
import java.io.IOException;
import java.lang.reflect.Proxy;
import java.net.ConnectException;
import java.net.SocketTimeoutException;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Queue;
import java.util.function.Consumer;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** TCP between the machines. A connection keeps its order, and holds its frames while their way is cut, until it is reset. */
public final class Network {
    private static final long RETRY = 200 * Scheduler.MS;
    private static final int CONNECT_TIMEOUT_MS = 3000;

    /** One end of a connection. */
    public interface Receiver {
        void processMessageReceived(ChannelHandlerContext connection, RemotingCommand frame) throws Exception;
    }

    private final Run run;
    private final Scheduler scheduler;
    private final List<Connection> connections = new ArrayList<>();
    private boolean[][] isCut = new boolean[Run.REPLICAS][Run.REPLICAS];

    Network(Run run) {
        this.run = run;
        scheduler = run.scheduler;
    }

    void cut(Machine from, Machine to) {
        isCut[from.number][to.number] = true;
    }

    void heal() {
        isCut = new boolean[Run.REPLICAS][Run.REPLICAS];
    }

    /** Their frames are lost. */
    void resetConnections(Machine machine) {
        for (Connection connection : List.copyOf(connections)) {
            if (connection.toServer.from.machine == machine || connection.toServer.to.machine == machine) {
                connection.reset();
            }
        }
    }

    /** The other end notices that a process has ended when the way is free, and the machine has power. */
    void closeConnectionsOf(Life ended) {
        for (Connection connection : List.copyOf(connections)) {
            if (connection.toServer.to == ended || connection.toServer.from == ended) {
                scheduler.after(scheduler.about(4 * run.conditions.latency()), connection::resetWhenNoticed);
            }
        }
    }

    private boolean reaches(Machine from, Machine to) {
        return !isCut[from.number][to.number] && to.hasPower;
    }

    /** Returns the process that listens. */
    Life probe(Life from, int port, int timeoutMs) throws IOException {
        from.requireAlive();
        Machine to = run.machines.get(port - Machine.FIRST_PORT);
        if (!reaches(from.machine, to) || !reaches(to, from.machine)) {
            scheduler.stall(timeoutMs * Scheduler.MS);
            throw new SocketTimeoutException();
        }
        if (to.life == null || to.life.server == null) {
            throw new ConnectException();
        }
        return to.life;
    }

    Channel connect(Life from, int port, Receiver client, Consumer<Channel> onClose) throws IOException {
        Connection connection = new Connection(from, client, probe(from, port, CONNECT_TIMEOUT_MS), onClose);
        connections.add(connection);
        return connection.toServer.channel;
    }

    private final class Connection {
        final Direction toServer;
        final Direction toClient;
        final Consumer<Channel> onClose;
        boolean isOpen = true;

        Connection(Life client, Receiver ofClient, Life server, Consumer<Channel> onClose) {
            toServer = new Direction(this, client, server, server.server);
            toClient = new Direction(this, server, client, ofClient);
            this.onClose = onClose;
        }

        void resetWhenNoticed() {
            if (reaches(toServer.from.machine, toServer.to.machine) && reaches(toServer.to.machine, toServer.from.machine)) {
                reset();
            } else if (isOpen) {
                scheduler.after(scheduler.about(RETRY), this::resetWhenNoticed);
            }
        }

        void reset() {
            if (isOpen) {
                isOpen = false;
                connections.remove(this);
                scheduler.after(scheduler.about(run.conditions.latency()), toServer.from.anyThread, () -> onClose.accept(toServer.channel));
            }
        }
    }

    private record Frame(long dueAt, ByteBuffer bytes) {
    }

    private final class Direction {
        final Connection connection;
        final Life from;
        final Life to;
        final Receiver receiver;
        final Queue<Frame> frames = new ArrayDeque<>();
        final Channel channel = endpoint(Channel.class);
        final ChannelHandlerContext context = endpoint(ChannelHandlerContext.class);
        final ChannelFuture written = endpoint(ChannelFuture.class);

        Direction(Connection connection, Life from, Life to, Receiver receiver) {
            this.connection = connection;
            this.from = from;
            this.to = to;
            this.receiver = receiver;
        }

        /** As much of Netty as RocketMQ's remoting uses. A write never fails, because a reset fails all requests. */
        private <T> T endpoint(Class<T> type) {
            return type.cast(Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (self, method, arguments) ->
                switch (method.getName()) {
                    case "writeAndFlush" -> send((RemotingCommand) arguments[0]);
                    case "channel" -> channel;
                    case "addListener" -> written;
                    case "bytesBeforeWritable" -> 0L;
                    case "remoteAddress", "attr" -> null;
                    case "toString" -> from.machine + " > " + to.machine;
                    case "isActive" -> connection.isOpen;
                    default -> throw new AssertionError("the simulator lacks " + method);
                }));
        }

        private ChannelFuture send(RemotingCommand command) {
            if (from.isAlive() && connection.isOpen) {
                frames.add(new Frame(scheduler.now() + scheduler.about(run.conditions.latency()), command.encode()));
                if (frames.size() == 1) {
                    travel();
                }
            }
            return written;
        }

        private void travel() {
            scheduler.after(Math.max(frames.element().dueAt() - scheduler.now(), 1), this::arrive);
        }

        private void arrive() {
            if (!connection.isOpen) {
                return;
            }
            if (reaches(from.machine, to.machine)) {
                scheduler.after(0, to.anyThread, this::receive);
            } else {
                scheduler.after(scheduler.about(RETRY), this::arrive);
            }
        }

        private void receive() {
            ByteBuffer bytes = frames.element().bytes();
            try {
                bytes.getInt(); // the length
                RemotingCommand frame = RemotingCommand.decode(bytes.slice());
                run.trace.frame(from.machine, to.machine, frame);
                receiver.processMessageReceived((this == connection.toServer ? connection.toClient : connection.toServer).context, frame);
            } catch (Exception e) {
                throw new IllegalStateException(e);
            }
            frames.remove();
            if (!frames.isEmpty()) {
                travel();
            }
        }
    }
}
