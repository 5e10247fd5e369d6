package rmqkit.fixes.accounts;

import java.util.stream.Stream;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.acl.AccessResource;
import org.apache.rocketmq.acl.common.AclException;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.acl.plain.PlainAccessResource;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.store.index.QueryOffsetResult;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;

/**
 * RocketMQ asks for an administrator in five requests, and checks a topic or group in nine. Any account can send the others.
 * With this fix, each request must meet its rule in {@link Requests}. Whitelisted addresses and administrators keep their rights.
 */
@Fix
public final class UncheckedRequest {
    private static final String VALIDATOR = Patch.ROCKETMQ + "acl.plain.PlainAccessValidator";

    @Patch(type = VALIDATOR, method = "parse")
    static class AddRule {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) RemotingCommand request, @Advice.Return(readOnly = false) AccessResource parsed) {
            parsed = withRule(parsed, request);
        }
    }

    @Patch(type = VALIDATOR, method = "validate")
    static class AdmitBrokers {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) AccessResource claim) {
            return isOfBroker(claim);
        }
    }

    @Patch(type = Patch.ROCKETMQ + "acl.plain.PlainPermissionManager", method = "checkPerm")
    static class ApplyRule {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) PlainAccessResource claim, @Advice.Argument(1) PlainAccessResource account) {
            applyRule(claim, account);
        }
    }

    /** The index knows a topic and a key only by their hash, so a key in one topic can find the messages of another. */
    @Patch(type = Patch.ROCKETMQ + "store.index.IndexService", method = "queryOffset")
    static class OnlyThisTopic {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) String topic, @Advice.Return QueryOffsetResult found) {
            dropOtherTopics(topic, found);
        }
    }

    /** A signature covers neither the code nor the names of the fields, so the consumer could use it for another request. */
    @Patch(type = Patch.ROCKETMQ + "broker.client.net.Broker2Client", method = "callClient")
    static class KeepSignature {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(1) RemotingCommand passedOn) {
            dropAccount(passedOn);
        }
    }

    public static void dropAccount(RemotingCommand request) {
        if (request.getExtFields() != null) {
            Stream.of(SessionCredentials.ACCESS_KEY, SessionCredentials.SIGNATURE, SessionCredentials.SECURITY_TOKEN)
                .forEach(request.getExtFields()::remove);
        }
    }

    public static AccessResource withRule(AccessResource parsed, RemotingCommand request) {
        if (request.getCode() == Requests.GET_ACCOUNTS) {
            throw new AclException("No request returns the secret keys; read plain_acl.yml");
        }
        return new Claim((PlainAccessResource) parsed, request, Requests.ruleOf(request.getCode()));
    }

    public static boolean isOfBroker(AccessResource claim) {
        return Accounts.get().proofs.takeSignature(((Claim) claim).request);
    }

    public static void applyRule(PlainAccessResource parsed, PlainAccessResource account) {
        if (!account.isAdmin()) {
            Claim claim = (Claim) parsed;
            claim.rule.accept(new Demand(claim, account));
        }
    }

    /** A damaged message stays, so that the query fails until it is repaired. */
    public static void dropOtherTopics(String topic, QueryOffsetResult found) {
        if (Accounts.areOn()) {
            found.getPhyOffsets().removeIf(position -> StoredMessages.at(position).filter(message -> !message.getTopic().equals(topic)).isPresent());
        }
    }
}
