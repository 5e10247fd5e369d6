package rmqkit.fixes.accounts;

import java.util.function.Consumer;
import org.apache.rocketmq.acl.common.AclException;
import org.apache.rocketmq.acl.plain.PlainAccessResource;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** What RocketMQ has read from a request, with the rule for it. The rule applies once the signature has been verified. */
final class Claim extends PlainAccessResource {
    final RemotingCommand request;
    Consumer<Demand> rule;

    Claim(PlainAccessResource parsed, RemotingCommand request, Consumer<Demand> rule) {
        this.request = request;
        this.rule = rule;
        setRequestCode(parsed.getRequestCode());
        setWhiteRemoteAddress(parsed.getWhiteRemoteAddress());
        setAccessKey(parsed.getAccessKey());
        setSignature(parsed.getSignature());
        setContent(parsed.getContent());
        if (parsed.getResourcePermMap() != null) {
            parsed.getResourcePermMap().forEach(this::addResourceAndPerm);
        }
    }

    static boolean meets(RemotingCommand request, String sender, Consumer<Demand> rule) {
        try {
            check(request, sender, rule);
            return true;
        } catch (AclException refused) {
            return false;
        }
    }

    /** Throws an AclException unless the sender of this request meets another rule than the request's own. */
    static void check(RemotingCommand request, String sender, Consumer<Demand> rule) {
        Claim claim = (Claim) Accounts.get().validator.parse(request, sender);
        claim.rule = rule;
        if (claim.getResourcePermMap() != null) {
            claim.getResourcePermMap().clear();
        }
        Accounts.get().validator.validate(claim);
    }
}
