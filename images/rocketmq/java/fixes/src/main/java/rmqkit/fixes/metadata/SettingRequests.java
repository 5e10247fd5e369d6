package rmqkit.fixes.metadata;

import java.nio.charset.StandardCharsets;
import java.util.Optional;
import java.util.Properties;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.SharedSettings;

/** Handles the shared settings in a request of "mqadmin updateBrokerConfig", which any broker of the group can get. */
final class SettingRequests {
    private static final String FORWARDED = "rmqkitForwarded";

    private SettingRequests() {
    }

    /** Returns null if RocketMQ may carry out the request. On a follower, the master has then committed the change. */
    static RemotingCommand refusalOf(RemotingCommand request) {
        Properties shared = sharedIn(request);
        for (String key : shared.stringPropertyNames()) {
            Optional<String> invalid = SharedSettings.refusal(key, shared.getProperty(key));
            if (invalid.isPresent()) {
                return RemotingCommand.createResponseCommand(ResponseCode.SYSTEM_ERROR, invalid.get());
            }
        }
        if (shared.isEmpty() || Recorder.serving().isPresent()) {
            return null;
        }
        boolean wasForwarded = MetadataRequests.field(request, FORWARDED) != null;
        String master = wasForwarded || !Raft.get().state.isFollower() ? null : Broker.get().findMaster();
        if (master == null) {
            return MetadataRequests.unavailable(MetadataRequests.NOT_MASTER);
        }
        return forward(shared, master);
    }

    private static RemotingCommand forward(Properties shared, String master) {
        RemotingCommand request = RemotingCommand.createRequestCommand(RequestCode.UPDATE_BROKER_CONFIG, null);
        request.addExtField(FORWARDED, "true");
        request.setBody(MixAll.properties2String(shared).getBytes(StandardCharsets.UTF_8));
        RemotingCommand answer = Broker.get().ask(master, request);
        if (answer.getCode() == ResponseCode.SUCCESS) {
            return null;
        }
        String remark = "cannot pass this shared setting on to the master " + master + ": " + answer.getRemark();
        return RemotingCommand.createResponseCommand(answer.getCode(), remark);
    }

    /** After RocketMQ has carried out the request. */
    static void commit(RemotingCommand request) throws InterruptedException {
        Properties shared = sharedIn(request);
        if (!shared.isEmpty() && !Raft.get().state.isFollower()) {
            Metadata.get().settings.adopt(shared.stringPropertyNames());
            Recorder.required().commit(Table.SETTINGS);
        }
    }

    private static Properties sharedIn(RemotingCommand request) {
        byte[] body = request.getBody() == null ? new byte[0] : request.getBody();
        Properties settings = MixAll.string2Properties(new String(body, StandardCharsets.UTF_8));
        if (settings == null) {
            return new Properties(); // RocketMQ refuses it
        }
        settings.keySet().retainAll(SharedSettings.KEYS);
        return settings;
    }
}
