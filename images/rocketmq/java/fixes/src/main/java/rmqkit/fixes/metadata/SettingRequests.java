package rmqkit.fixes.metadata;

import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.Optional;
import java.util.Properties;
import java.util.TreeMap;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.broker.Broker;
import rmqkit.rules.SharedSettings;

/**
 * Carries out "mqadmin updateBrokerConfig", which any broker of the group can get. RocketMQ would report success for any key,
 * and write all values to one broker's broker.conf, where they would later look like an edit of the operator.
 */
final class SettingRequests {
    private SettingRequests() {
    }

    static RemotingCommand answer(RemotingCommand request) throws InterruptedException {
        byte[] body = request.getBody() == null ? new byte[0] : request.getBody();
        Properties wanted = MixAll.string2Properties(new String(body, StandardCharsets.UTF_8));
        if (wanted == null) {
            return RemotingCommand.createResponseCommand(ResponseCode.SYSTEM_ERROR, "the body must have lines of KEY=VALUE");
        }
        Properties current = Broker.get().settings();
        boolean isMaster = Recorder.serving().isPresent();
        boolean wasSentToMaster = isMaster && !MetadataRequests.wasForwarded(request);
        Map<String, String> shared = new TreeMap<>();
        for (String key : wanted.stringPropertyNames()) {
            String value = wanted.getProperty(key);
            Optional<String> refusal = SharedSettings.refusal(key, current.getProperty(key), value, wasSentToMaster);
            if (refusal.isPresent()) {
                return RemotingCommand.createResponseCommand(ResponseCode.SYSTEM_ERROR, refusal.get());
            }
            if (SharedSettings.KEYS.contains(key)) {
                shared.put(key, value);
            }
        }
        if (shared.isEmpty()) {
            return RemotingCommand.createResponseCommand(ResponseCode.SUCCESS, null);
        }
        return isMaster ? commit(shared) : MetadataRequests.forward(request, requestFor(shared));
    }

    private static RemotingCommand commit(Map<String, String> shared) throws InterruptedException {
        Metadata.get().settings.change(shared);
        boolean changesRoutes = shared.containsKey("brokerPermission") || shared.containsKey("autoCreateTopicEnable");
        if (changesRoutes) {
            Settings.applyToTopics();
        }
        Recorder.required().commit();
        if (changesRoutes) {
            Broker.get().controller.registerBrokerAll(false, false, true);
        }
        return RemotingCommand.createResponseCommand(ResponseCode.SUCCESS, null);
    }

    private static RemotingCommand requestFor(Map<String, String> settings) {
        Properties body = new Properties();
        body.putAll(settings);
        RemotingCommand request = RemotingCommand.createRequestCommand(RequestCode.UPDATE_BROKER_CONFIG, null);
        request.setBody(MixAll.properties2String(body).getBytes(StandardCharsets.UTF_8));
        return request;
    }
}
