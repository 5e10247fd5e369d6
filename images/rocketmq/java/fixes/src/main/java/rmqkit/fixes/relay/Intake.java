package rmqkit.fixes.relay;

import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.ChannelOutboundHandlerAdapter;
import io.netty.channel.ChannelPromise;
import java.util.HashSet;
import java.util.Set;
import java.util.concurrent.atomic.AtomicInteger;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** Admits the requests of one connection to a master, and counts them until they are answered, for {@link Relay#pause}. */
final class Intake extends ChannelOutboundHandlerAdapter {
    private static final String BUSY = "too many sends wait for the master; repeat this one";

    private final Relay relay = Relay.get();
    private final Set<Integer> unanswered = new HashSet<>();
    private final AtomicInteger inLane = new AtomicInteger();

    /** Counts before it looks, so that a handover either sees the request or stops it. */
    boolean admits(RemotingCommand request, Kind kind) {
        relay.unanswered.incrementAndGet();
        boolean isAdmitted = relay.isMaster();
        boolean isAwaited = isAdmitted && kind != Kind.WAITING_PULL && !request.isOnewayRPC() && unanswered.add(request.getOpaque());
        if (!isAwaited) {
            relay.unanswered.decrementAndGet();
        }
        return isAdmitted;
    }

    /** Gives RocketMQ an admitted request. A send that was held, or that follows one, keeps its place in the {@link Lane}. */
    void carryOut(ChannelHandlerContext connection, RemotingCommand request, boolean wasHeld) {
        if (!Kind.isSend(request) || (!wasHeld && inLane.get() == 0)) {
            Relay.server().processRequestCommand(connection, request);
            return;
        }
        Held send = new Held(request, Kind.ONCE);
        if (!relay.reserve(send.bytes)) {
            send.refuse(connection, BUSY);
            return;
        }
        count(1);
        relay.lane.execute(() -> {
            try {
                if (send.isOverdue()) { // its client has given up, and may have repeated it
                    send.refuse(connection, BUSY);
                } else {
                    Relay.server().processRequestCommand(connection, request);
                }
            } finally {
                send.release();
                count(-1);
            }
        });
    }

    private void count(int change) {
        inLane.addAndGet(change);
        relay.unanswered.addAndGet(change);
    }

    @Override
    public void write(ChannelHandlerContext connection, Object frame, ChannelPromise written) throws Exception {
        if (frame instanceof RemotingCommand) {
            RemotingCommand command = (RemotingCommand) frame;
            if (command.isResponseType() && unanswered.remove(command.getOpaque())) {
                relay.unanswered.decrementAndGet();
            }
        }
        super.write(connection, frame, written);
    }

    /** Netty calls this when the connection has ended. */
    @Override
    public void handlerRemoved(ChannelHandlerContext connection) {
        relay.unanswered.addAndGet(-unanswered.size());
        unanswered.clear();
    }
}
