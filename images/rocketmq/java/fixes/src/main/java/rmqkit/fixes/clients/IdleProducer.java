package rmqkit.fixes.clients;

import java.util.concurrent.ConcurrentHashMap;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.protocol.body.TopicConfigSerializeWrapper;
import org.apache.rocketmq.common.topic.TopicValidator;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;

/**
 * A producer that has sent nothing knows only the route of TBW102, the template for new topics. Without autoCreateTopicEnable,
 * there is none, so a restarted producer reaches no broker, and gets no checks of its transactions. With this fix, that route
 * exists, but has no queues to send to.
 */
@Fix
public final class IdleProducer {
    @Patch(type = Patch.ROCKETMQ + "broker.BrokerController", method = "doRegisterBrokerAll")
    static class RegisterTemplate {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(2) TopicConfigSerializeWrapper registration) {
            addEmptyTemplate(registration);
        }
    }

    /** Only the registration gets it. In the broker's table, it would outlast the setting and the fixes. */
    public static void addEmptyTemplate(TopicConfigSerializeWrapper registration) {
        if (!Broker.get().controller.getBrokerConfig().isAutoCreateTopicEnable()) {
            String name = TopicValidator.AUTO_CREATE_TOPIC_KEY_TOPIC;
            registration.setTopicConfigTable(new ConcurrentHashMap<>(registration.getTopicConfigTable()));
            registration.getTopicConfigTable().put(name, new TopicConfig(name, 0, 0, 0));
        }
    }
}
