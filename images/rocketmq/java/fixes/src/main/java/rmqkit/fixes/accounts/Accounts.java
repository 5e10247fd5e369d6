package rmqkit.fixes.accounts;

import java.util.List;
import java.util.stream.Collectors;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.acl.plain.PlainAccessValidator;
import org.apache.rocketmq.common.PlainAccessConfig;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/** The accounts of this broker's plain_acl.yml. */
public final class Accounts {
    /** Set before the broker opens a port. Null without aclEnable. */
    private static Accounts current;

    /** RocketMQ creates its own only after it has loaded the store. */
    final PlainAccessValidator validator = new PlainAccessValidator();
    final Proofs proofs;
    private boolean trustsOwnHost;

    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "initialize", order = 1)
    static class Load {
        @Advice.OnMethodEnter
        static void enter() {
            load();
        }
    }

    private Accounts() {
        List<String> keys = validator.getAllAclConfig().getPlainAccessConfigs().stream()
            .filter(PlainAccessConfig::isAdmin)
            .map(PlainAccessConfig::getSecretKey)
            .collect(Collectors.toList());
        if (keys.isEmpty()) {
            Jvm.say("plain_acl.yml has no account with admin: true, so its globalWhiteRemoteAddresses must list all brokers");
        }
        proofs = new Proofs(keys);
    }

    public static void load() {
        if (Broker.get().controller.getBrokerConfig().isAclEnable()) {
            current = new Accounts();
            RemotingCommand unsigned = RemotingCommand.createRequestCommand(RequestCode.GET_BROKER_CONFIG, null);
            current.trustsOwnHost = Claim.meets(unsigned, Broker.get().controller.getBrokerAddr(), Demand::admin);
            Broker.get().controller.registerClientRPCHook(new UnknownBroker.Sign());
        }
    }

    public static boolean areOn() {
        return current != null;
    }

    /** A file that whitelists the brokers trusts their hosts. Brokers of earlier releases need that, also on a network for Raft. */
    public static boolean guardsRaft() {
        return areOn() && !current.trustsOwnHost;
    }

    static Accounts get() {
        return current;
    }
}
