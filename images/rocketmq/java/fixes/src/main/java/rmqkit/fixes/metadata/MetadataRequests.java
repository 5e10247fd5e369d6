package rmqkit.fixes.metadata;

import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.protocol.RequestCode;
import org.apache.rocketmq.common.protocol.ResponseCode;
import org.apache.rocketmq.common.protocol.header.DeleteTopicRequestHeader;
import org.apache.rocketmq.common.subscription.SubscriptionGroupConfig;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;

/** A part of {@link StaleMetadata}: only the master changes metadata, and it answers when the change is committed. */
public final class MetadataRequests {
    public static final String NOT_MASTER = "this broker is not the master; ask the master of its group";
    private static final String FORWARDED = "rmqkitForwarded";

    @Patch(
        type = {Patch.ROCKETMQ + "broker.processor.AdminBrokerProcessor", Patch.ROCKETMQ + "broker.processor.ConsumerManageProcessor"},
        method = "processRequest")
    static class AnswerAfterCommit {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static RemotingCommand answerInstead(@Advice.Argument(1) RemotingCommand request) throws InterruptedException {
            return ownAnswerTo(request);
        }

        @Advice.OnMethodExit(onThrowable = NotCommittedException.class)
        static void exit(
                @Advice.Argument(1) RemotingCommand request,
                @Advice.Enter RemotingCommand ownAnswer,
                @Advice.Thrown(readOnly = false) Throwable error,
                @Advice.Return(readOnly = false) RemotingCommand answer) throws InterruptedException {
            if (error != null) {
                answer = unavailable(error.getMessage());
                error = null;
            } else {
                answer = ownAnswer == null ? afterCommit(request, answer) : ownAnswer;
            }
        }
    }

    /** Clients must not get a route to a topic that may yet be lost. */
    @Patch(type = Patch.ROCKETMQ + "broker.topic.TopicConfigManager", method = "updateTopicConfig")
    static class CommitBeforeRegistration {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) TopicConfig topic) throws InterruptedException {
            commitTopic(topic.getTopicName());
        }
    }

    @Patch(type = Patch.ROCKETMQ + "broker.topic.TopicConfigManager", method = "deleteTopicConfig")
    static class DeleteThroughLog {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) String topic) {
            deleteTopic(topic);
        }
    }

    /** After a deletion, RocketMQ would destroy the queues of all topics without a configuration, on this broker alone. */
    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "cleanUnusedTopic")
    static class KeepOtherQueues {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return true;
        }
    }

    /** Clients also send their heartbeats to followers, and producers with an old route their messages. */
    @Patch(
        type = Patch.ROCKETMQ + "broker.topic.TopicConfigManager",
        method = {"createTopicInSendMessageMethod", "createTopicInSendMessageBackMethod"})
    static class FollowerCreatesNoTopic {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return !Recorder.serving().isPresent();
        }

        @Advice.OnMethodExit
        static void exit(
                @Advice.Enter boolean skipped, @Advice.Argument(0) String name, @Advice.Return(readOnly = false) TopicConfig topic) {
            if (skipped) {
                topic = Broker.get().controller.getTopicConfigManager().selectTopicConfig(name);
            }
        }
    }

    /** The master may have the topic, or create it. */
    @Patch(type = Patch.ROCKETMQ + "broker.processor.SendMessageProcessor", method = "preSend", order = 1)
    static class FollowerDeniesNoTopic {
        @Advice.OnMethodExit
        static void exit(@Advice.Return RemotingCommand answer) {
            if (answer.getCode() == ResponseCode.TOPIC_NOT_EXIST && !Recorder.serving().isPresent()) {
                answer.setCode(ResponseCode.SERVICE_NOT_AVAILABLE);
                answer.setRemark(NOT_MASTER);
            }
        }
    }

    @Patch(type = Patch.ROCKETMQ + "broker.subscription.SubscriptionGroupManager", method = "findSubscriptionGroupConfig")
    static class FollowerCreatesNoGroup {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal() {
            return !Recorder.serving().isPresent();
        }

        @Advice.OnMethodExit
        static void exit(
                @Advice.Enter boolean skipped,
                @Advice.Argument(0) String name,
                @Advice.Return(readOnly = false) SubscriptionGroupConfig group) {
            if (skipped) {
                group = storedOrPassingGroup(name);
            }
        }
    }

    private static boolean changesTables(RemotingCommand request) {
        switch (request.getCode()) {
            case RequestCode.UPDATE_AND_CREATE_TOPIC:
            case RequestCode.DELETE_TOPIC_IN_BROKER:
            case RequestCode.UPDATE_AND_CREATE_SUBSCRIPTIONGROUP:
            case RequestCode.DELETE_SUBSCRIPTIONGROUP:
            case RequestCode.UPDATE_CONSUMER_OFFSET:
            case RequestCode.CLONE_GROUP_OFFSET:
            case RequestCode.LOCK_BATCH_MQ:
            case RequestCode.UNLOCK_BATCH_MQ:
                return true;
            default:
                return false;
        }
    }

    /** Returns null if RocketMQ may carry out the request. */
    public static RemotingCommand ownAnswerTo(RemotingCommand request) throws InterruptedException {
        int code = request.getCode();
        if (code == RequestCode.UPDATE_BROKER_CONFIG) {
            try {
                return SettingRequests.answer(request);
            } catch (NotCommittedException e) {
                return unavailable(e.getMessage());
            }
        }
        // An old mqadmin asks every broker, and gives up at the first refusal, before it has deleted the route.
        if (code == RequestCode.DELETE_TOPIC_IN_BROKER && !Recorder.serving().isPresent()) {
            DeleteTopicRequestHeader deletion = new DeleteTopicRequestHeader();
            deletion.setTopic(field(request, "topic"));
            return forward(request, RemotingCommand.createRequestCommand(code, deletion));
        }
        // A consumer with an old route does not repeat this, so its successor would wait until the lock expires.
        if (code == RequestCode.UNLOCK_BATCH_MQ && !Recorder.serving().isPresent()) {
            RemotingCommand release = RemotingCommand.createRequestCommand(code, null);
            release.setBody(request.getBody());
            return forward(request, release);
        }
        if (code == RequestCode.CLEAN_UNUSED_TOPIC || code == RequestCode.CLEAN_EXPIRED_CONSUMEQUEUE) {
            String remark = "this would reset queues on one broker alone; use deleteTopic, which deletes a topic's queues on all";
            return RemotingCommand.createResponseCommand(ResponseCode.NO_PERMISSION, remark);
        }
        if (changesTables(request) && !Recorder.serving().isPresent()) {
            return unavailable(NOT_MASTER);
        }
        // A running consumer would restore the offsets of a deleted topic, and skip messages of the next one with that name.
        if (code == RequestCode.UPDATE_CONSUMER_OFFSET && !isTopic(field(request, "topic"))) {
            String remark = "the topic " + field(request, "topic") + " does not exist";
            return RemotingCommand.createResponseCommand(ResponseCode.TOPIC_NOT_EXIST, remark);
        }
        return null;
    }

    static boolean wasForwarded(RemotingCommand request) {
        return field(request, FORWARDED) != null;
    }

    /** Sends the master a request in place of the one that this broker has received, and returns its answer. */
    static RemotingCommand forward(RemotingCommand received, RemotingCommand request) {
        String master = wasForwarded(received) || !Raft.get().state.isFollower() ? null : Broker.get().findMaster();
        if (master == null) {
            return unavailable(NOT_MASTER);
        }
        request.addExtField(FORWARDED, "true");
        RemotingCommand answer = Broker.get().ask(master, request);
        String remark = "cannot pass this change on to the master " + master + ": " + answer.getRemark();
        return RemotingCommand.createResponseCommand(answer.getCode(), answer.getCode() == ResponseCode.SUCCESS ? null : remark);
    }

    static String field(RemotingCommand request, String name) {
        return request.getExtFields() == null ? null : request.getExtFields().get(name);
    }

    private static boolean isTopic(String name) {
        return name != null && Broker.get().controller.getTopicConfigManager().selectTopicConfig(name) != null;
    }

    public static RemotingCommand afterCommit(RemotingCommand request, RemotingCommand answer) throws InterruptedException {
        if (answer == null || answer.getCode() != ResponseCode.SUCCESS) {
            return answer;
        }
        try {
            if (request.getCode() == RequestCode.GET_ALL_DELAY_OFFSET && field(request, StockCopy.WANTS_SNAPSHOT) != null) {
                Recorder.required().writeSnapshot();
            }
            if (changesTables(request) && !request.isOnewayRPC()) {
                Recorder.required().commit();
            }
        } catch (NotCommittedException e) {
            return unavailable(e.getMessage());
        }
        return answer;
    }

    public static RemotingCommand unavailable(String remark) {
        return RemotingCommand.createResponseCommand(ResponseCode.SERVICE_NOT_AVAILABLE, remark);
    }

    public static void commitTopic(String name) throws InterruptedException {
        Table.TOPICS.touched().add(name);
        Recorder.required().commit();
    }

    public static void deleteTopic(String topic) {
        Recorder.required().deleteTopic(topic);
    }

    /** A group that the master would create can read from a follower, which does not store it. */
    public static SubscriptionGroupConfig storedOrPassingGroup(String name) {
        SubscriptionGroupConfig stored = Broker.get().controller.getSubscriptionGroupManager().getSubscriptionGroupTable().get(name);
        if (stored != null || !(Broker.get().controller.getBrokerConfig().isAutoCreateSubscriptionGroup() || MixAll.isSysConsumerGroup(name))) {
            return stored;
        }
        SubscriptionGroupConfig passing = new SubscriptionGroupConfig();
        passing.setGroupName(name);
        return passing;
    }
}
