package rmqkit.fixes.accounts;

import com.alibaba.fastjson.JSON;
import io.netty.channel.ChannelHandlerContext;
import io.netty.channel.SimpleChannelInboundHandler;
import io.openmessaging.storage.dledger.protocol.DLedgerRequestCode;
import io.openmessaging.storage.dledger.protocol.HeartBeatRequest;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.acl.common.AclException;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.common.RemotingHelper;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.raft.Raft;

/**
 * Brokers do not sign their requests, so their hosts must be whitelisted, and the Raft port gives the whole log to anybody.
 * With this fix, they add {@link Proofs}. One instance guards each connection to the Raft port, until a request
 * shows that it comes from a broker, an administrator or a whitelisted address.
 */
@Fix
public final class UnknownBroker extends SimpleChannelInboundHandler<RemotingCommand> {
    private static final long QUIET_NS = TimeUnit.MINUTES.toNanos(1);
    private static final AtomicLong QUIET_UNTIL_NS = new AtomicLong(System.nanoTime());

    private boolean isAdmitted;

    /** DLedger and the launcher each have such clients, and never wait for an answer. */
    @Patch(type = Patch.ROCKETMQ + "remoting.netty.NettyRemotingClient", method = "invokeAsync")
    static class IdentifyToPeers {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) String address, @Advice.Argument(1) RemotingCommand request) {
            if (Accounts.areOn() && Raft.get().state.getPeerMap().containsValue(address)) {
                identify(request);
            }
        }
    }

    /** Only for a request to a Raft port of this group. */
    public static void identify(RemotingCommand request) {
        if (Accounts.areOn()) {
            Accounts.get().proofs.addMembership(request);
        }
    }

    @Override
    protected void channelRead0(ChannelHandlerContext connection, RemotingCommand frame) {
        isAdmitted |= Accounts.get().proofs.takeMembership(frame);
        if (isAdmitted || asksWhoLeads(frame) || admits(connection, frame)) {
            connection.fireChannelRead(frame);
        }
    }

    /** Answers the request if it does not. */
    private boolean admits(ChannelHandlerContext connection, RemotingCommand request) {
        String sender = RemotingHelper.parseChannelRemoteAddr(connection.channel());
        try {
            Claim.check(request, sender, Demand::admin);
            isAdmitted = true;
        } catch (AclException refusal) {
            refuse(connection, request, refusal);
            explain(sender);
        }
        return isAdmitted;
    }

    /** A peer refuses a heartbeat with a negative term, and names its own. */
    private static boolean asksWhoLeads(RemotingCommand request) {
        if (request.getCode() == DLedgerRequestCode.HEART_BEAT.getCode() && request.getBody() != null) {
            return JSON.<HeartBeatRequest>parseObject(request.getBody(), HeartBeatRequest.class).getTerm() < -1;
        }
        return request.getCode() == DLedgerRequestCode.METADATA.getCode();
    }

    private static void refuse(ChannelHandlerContext connection, RemotingCommand request, AclException refusal) {
        if (!request.isOnewayRPC() && !request.isResponseType()) {
            RemotingCommand answer = RemotingCommand.createResponseCommand(ResponseCode.SYSTEM_ERROR, RemotingHelper.exceptionSimpleDesc(refusal));
            answer.setOpaque(request.getOpaque());
            connection.writeAndFlush(answer);
        }
    }

    private static void explain(String sender) {
        long until = QUIET_UNTIL_NS.get();
        if (System.nanoTime() - until >= 0 && QUIET_UNTIL_NS.compareAndSet(until, System.nanoTime() + QUIET_NS)) {
            Jvm.say("refused " + sender + " on the Raft port; if that is a broker, give both an account with admin: true and the same"
                + " secretKey, or list it in globalWhiteRemoteAddresses");
        }
    }

    /** Signs what this broker asks of its master's port for clients. */
    static final class Sign implements RPCHook {
        @Override
        public void doBeforeRequest(String address, RemotingCommand request) {
            if (Requests.isKnown(request.getCode())) {
                Accounts.get().proofs.addSignature(request);
            }
        }

        @Override
        public void doAfterResponse(String address, RemotingCommand request, RemotingCommand answer) {
        }
    }
}
