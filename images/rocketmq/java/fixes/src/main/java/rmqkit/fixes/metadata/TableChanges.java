package rmqkit.fixes.metadata;

import java.io.IOException;
import java.util.Map;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.broker.offset.ConsumerOffsetManager;
import org.apache.rocketmq.common.DataVersion;
import org.apache.rocketmq.common.subscription.SubscriptionGroupConfig;
import org.apache.rocketmq.common.topic.TopicValidator;
import rmqkit.fixes.Patch;

/**
 * A part of {@link StaleMetadata}: notes which entries RocketMQ changes, so that only those are compared with the log, and only
 * changed tables are saved. A change by a method that is missing here would reach the log only with the next snapshot.
 */
public final class TableChanges {
    private static final String TOPICS = Patch.ROCKETMQ + "broker.topic.TopicConfigManager";
    private static final String GROUPS = Patch.ROCKETMQ + "broker.subscription.SubscriptionGroupManager";
    private static final String OFFSETS = Patch.ROCKETMQ + "broker.offset.ConsumerOffsetManager";

    /** {@link MetadataRequests} has the two methods for admin requests. */
    @Patch(
        type = TOPICS,
        method = {"createTopicInSendMessageMethod", "createTopicInSendMessageBackMethod", "updateTopicUnitFlag", "updateTopicUnitSubFlag"},
        order = 1)
    static class OfTopic {
        @Advice.OnMethodEnter
        static long enter(@Advice.FieldValue("dataVersion") DataVersion version) {
            return version.getCounter().get();
        }

        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit(@Advice.Argument(0) String name, @Advice.Enter long before, @Advice.FieldValue("dataVersion") DataVersion version) {
            if (version.getCounter().get() != before) {
                touchTopic(name);
            }
        }
    }

    @Patch(type = TOPICS, method = "createTopicOfTranCheckMaxTime")
    static class OfDiscardedTransactions {
        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit() {
            touchTopic(TopicValidator.RMQ_SYS_TRANS_CHECK_MAX_TIME_TOPIC);
        }
    }

    @Patch(type = TOPICS, method = "updateOrderTopicConfig")
    static class OfAnyTopic {
        @Advice.OnMethodEnter
        static long enter(@Advice.FieldValue("dataVersion") DataVersion version) {
            return version.getCounter().get();
        }

        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit(@Advice.Enter long before, @Advice.FieldValue("dataVersion") DataVersion version) {
            if (version.getCounter().get() != before) {
                touchAllTopics();
            }
        }
    }

    @Patch(type = GROUPS, method = "findSubscriptionGroupConfig", order = 1)
    static class OfNewGroup {
        @Advice.OnMethodEnter
        static boolean isNew(@Advice.Argument(0) String name, @Advice.FieldValue("subscriptionGroupTable") Map<String, ?> groups) {
            return !groups.containsKey(name);
        }

        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit(@Advice.Argument(0) String name, @Advice.Enter boolean isNew, @Advice.FieldValue("subscriptionGroupTable") Map<String, ?> groups) {
            if (isNew && groups.containsKey(name)) {
                touchGroup(name);
            }
        }
    }

    @Patch(type = GROUPS, method = {"disableConsume", "deleteSubscriptionGroupConfig"})
    static class OfGroup {
        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit(@Advice.Argument(0) String name) {
            touchGroup(name);
        }
    }

    @Patch(type = GROUPS, method = "updateSubscriptionGroupConfig")
    static class OfUpdatedGroup {
        @Advice.OnMethodExit
        static void exit(@Advice.Argument(0) SubscriptionGroupConfig group) {
            touchGroup(group.getGroupName());
        }
    }

    /** Consumers repeat their offsets with each pull, and every five seconds. */
    @Patch(type = OFFSETS, method = "commitOffset", arguments = 4)
    static class OfOffset {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean isRepeated(
                @Advice.FieldValue("offsetTable") Map<String, Map<Integer, Long>> offsets,
                @Advice.Argument(1) String name,
                @Advice.Argument(2) int queue,
                @Advice.Argument(3) long offset) {
            Map<Integer, Long> byQueue = offsets.get(name);
            return byQueue != null && Long.valueOf(offset).equals(byQueue.get(queue));
        }

        @Advice.OnMethodExit
        static void exit(@Advice.Argument(1) String name, @Advice.Enter boolean isRepeated) {
            if (!isRepeated) {
                touchOffsets(name);
            }
        }
    }

    /** The query deletes the offsets of the groups that it should only pass over. */
    @Patch(type = OFFSETS, method = {"cloneOffset", "removeOffset", "queryMinOffsetInAllGroup"})
    static class OfAnyOffset {
        @Advice.OnMethodExit(onThrowable = Throwable.class)
        static void exit() {
            touchAllOffsets();
        }
    }

    /** RocketMQ writes all offsets every five seconds. Its subclass for light queues has more than the table. */
    @Patch(type = Patch.ROCKETMQ + "common.ConfigManager", method = "persist")
    static class SaveOnlyChangedOffsets {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.This Object manager) {
            return manager.getClass() == ConsumerOffsetManager.class && savesOffsets();
        }
    }

    public static void touchTopic(String name) {
        Table.TOPICS.touched().add(name);
    }

    public static void touchAllTopics() {
        Table.TOPICS.touched().addAll();
    }

    public static void touchGroup(String name) {
        Table.GROUPS.touched().add(name);
    }

    public static void touchOffsets(String name) {
        Table.OFFSETS.touched().add(name);
    }

    public static void touchAllOffsets() {
        Table.OFFSETS.touched().addAll();
    }

    /** After an error, RocketMQ tries it, too, and logs why it fails. */
    public static boolean savesOffsets() {
        try {
            Table.OFFSETS.save();
            return true;
        } catch (IOException e) {
            return false;
        }
    }
}
