package rmqkit.fixes.metadata;

import com.alibaba.fastjson.JSON;
import com.alibaba.fastjson.TypeReference;
import java.io.IOException;
import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.Optional;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.broker.offset.ConsumerOffsetManager;
import org.apache.rocketmq.broker.subscription.SubscriptionGroupManager;
import org.apache.rocketmq.broker.topic.TopicConfigManager;
import org.apache.rocketmq.common.ConfigManager;
import org.apache.rocketmq.common.TopicConfig;
import org.apache.rocketmq.common.subscription.SubscriptionGroupConfig;
import org.apache.rocketmq.common.topic.TopicValidator;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.rules.Recorded;
import rmqkit.rules.Touched;

/** The broker's tables that the log replicates, each as a map of texts. In a record, a key begins with its table's prefix. */
enum Table {
    TOPICS("topic/") {
        @Override
        Map<String, ?> live() {
            return topics().getTopicConfigTable();
        }

        @Override
        void put(String name, String value) {
            if (value != null) {
                topics().getTopicConfigTable().put(name, JSON.parseObject(value, TopicConfig.class));
            } else if (!TopicValidator.isSystemTopic(name)) { // a broker adds those at its start, as its settings say
                topics().getTopicConfigTable().remove(name);
            }
            topics().getDataVersion().nextVersion();
        }

        @Override
        void save() throws IOException {
            saveIfChanged(topics());
        }
    },
    GROUPS("group/") {
        @Override
        Map<String, ?> live() {
            return groups().getSubscriptionGroupTable();
        }

        @Override
        void put(String name, String value) {
            if (value == null) {
                groups().getSubscriptionGroupTable().remove(name);
            } else {
                groups().getSubscriptionGroupTable().put(name, JSON.parseObject(value, SubscriptionGroupConfig.class));
            }
            groups().getDataVersion().nextVersion();
        }

        @Override
        void save() throws IOException {
            saveIfChanged(groups());
        }
    },
    /** By TOPIC@GROUP. */
    OFFSETS("offsets/") {
        @Override
        Map<String, ?> live() {
            return offsets().getOffsetTable();
        }

        @Override
        void put(String name, String value) {
            if (value == null) {
                offsets().getOffsetTable().remove(name);
            } else {
                offsets().getOffsetTable().put(name, new ConcurrentHashMap<>(JSON.parseObject(value, BY_QUEUE)));
            }
        }

        @Override
        void save() throws IOException {
            saveIfChanged(offsets());
        }
    },
    /** By TOPIC@GROUP@QUEUE. */
    LOCKS("lock/") {
        @Override
        Map<String, ?> live() {
            return Metadata.get().locks.queues.grants();
        }

        @Override
        void put(String name, String value) {
            Metadata.get().locks.queues.restore(name, JSON.parseObject(value, String.class), System.nanoTime());
        }

        @Override
        void save() throws IOException {
            Metadata.get().locks.save();
        }
    },
    /** The offset of the next message of each delay level. */
    DELAYS("delay/") {
        @Override
        Map<String, ?> live() {
            Map<String, Long> byName = new HashMap<>();
            delays().forEach((level, offset) -> byName.put(level.toString(), offset));
            return byName;
        }

        @Override
        void put(String name, String value) {
            if (value == null) {
                delays().remove(Integer.valueOf(name));
            } else {
                delays().put(Integer.valueOf(name), Long.valueOf(value));
            }
        }

        @Override
        void save() throws IOException {
            TableFile.save(Broker.get().store.getScheduleMessageService());
        }
    },
    SETTINGS("setting/") {
        @Override
        Map<String, ?> live() {
            return Metadata.get().settings.overrides(true);
        }

        @Override
        void put(String name, String value) {
            Metadata.get().settings.restore(name, JSON.parseObject(value, String.class));
        }

        @Override
        void save() {
            Metadata.get().settings.save();
        }
    },
    /** Apart from SETTINGS, so that earlier versions ignore them. */
    LATER_SETTINGS("option/") {
        @Override
        Map<String, ?> live() {
            return Metadata.get().settings.overrides(false);
        }

        @Override
        void put(String name, String value) {
            SETTINGS.put(name, value);
        }

        @Override
        void save() {
            // They share a file.
        }
    };

    private static final TypeReference<TreeMap<Integer, Long>> BY_QUEUE = new TypeReference<TreeMap<Integer, Long>>() { };
    private static final Hidden DELAY_OFFSETS = Hidden.field(Patch.ROCKETMQ + "store.schedule.ScheduleMessageService", "offsetTable");

    final String prefix;

    Table(String prefix) {
        this.prefix = prefix;
    }

    abstract Map<String, ?> live();

    /** A value of null removes the entry. */
    abstract void put(String name, String value);

    abstract void save() throws IOException;

    /** Returns the entries as a record has them. */
    Map<String, String> read() {
        Map<String, String> entries = new HashMap<>();
        live().forEach((name, value) -> entries.put(prefix + name, JSON.toJSONString(value)));
        return entries;
    }

    /** By {@link TableChanges}. The tables of delays and settings are small, so they are always compared whole. */
    Touched touched() {
        return Metadata.get().touched.get(this);
    }

    /** Returns what the log lacks. A caller that cannot write it must touch it again. */
    SortedMap<String, String> takeChanges(Recorded recorded) {
        Optional<Collection<String>> names = touched().take();
        if (!names.isPresent() || this == DELAYS || this == SETTINGS || this == LATER_SETTINGS) {
            return recorded.changesIn(prefix, read());
        }
        Map<String, String> entries = new HashMap<>();
        for (String name : names.get()) {
            Object value = live().get(name);
            entries.put(prefix + name, value == null ? null : JSON.toJSONString(value));
        }
        return recorded.changesAmong(entries);
    }

    static void touch(String key) {
        of(key).ifPresent(table -> table.touched().add(key.substring(table.prefix.length())));
    }

    /** Ignores the keys of other things than tables. */
    static void apply(Map<String, String> changes) {
        changes.forEach((key, value) -> of(key).ifPresent(table -> {
            table.put(key.substring(table.prefix.length()), value);
            table.touched().addRecorded();
        }));
    }

    private static Optional<Table> of(String key) {
        for (Table table : values()) {
            if (key.startsWith(table.prefix)) {
                return Optional.of(table);
            }
        }
        return Optional.empty();
    }

    void saveIfChanged(ConfigManager manager) throws IOException {
        Metadata.get().files.get(this).saveIfChanged(manager, touched());
    }

    private static TopicConfigManager topics() {
        return Broker.get().controller.getTopicConfigManager();
    }

    private static SubscriptionGroupManager groups() {
        return Broker.get().controller.getSubscriptionGroupManager();
    }

    private static ConsumerOffsetManager offsets() {
        return Broker.get().controller.getConsumerOffsetManager();
    }

    @SuppressWarnings("unchecked")
    private static Map<Integer, Long> delays() {
        return (Map<Integer, Long>) DELAY_OFFSETS.get(Broker.get().store.getScheduleMessageService());
    }
}
