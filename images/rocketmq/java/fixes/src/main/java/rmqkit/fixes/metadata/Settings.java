package rmqkit.fixes.metadata;

import com.alibaba.fastjson.JSON;
import com.alibaba.fastjson.TypeReference;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import org.apache.rocketmq.common.MixAll;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Patch;
import rmqkit.fixes.SyncedFiles;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.SharedSettings;

/** Keeps the {@link SharedSettings} in the broker's live configuration, and in a file of its store. */
final class Settings {
    private static final TypeReference<Map<String, Map<String, String>>> SAVED = new TypeReference<Map<String, Map<String, String>>>() { };
    private static final Hidden REFRESH_CONFIG = Hidden.method(Patch.ROCKETMQ + "store.dledger.DLedgerCommitLog", "refreshConfig");

    private SharedSettings shared;

    private static Path file() {
        return Broker.get().storeFolder().resolve("config").resolve("rmqkit.settings.json");
    }

    void load() throws IOException {
        shared = new SharedSettings(live());
        if (Files.exists(file())) {
            Map<String, Map<String, String>> saved = JSON.parseObject(new String(Files.readAllBytes(file())), SAVED);
            shared.load(saved.get("overrides"), saved.get("replaced"));
            publish();
        }
    }

    /** At each change, too, because the operator may edit broker.conf before the next checkpoint. */
    synchronized void save() {
        Map<String, Map<String, String>> saved = new HashMap<>();
        saved.put("overrides", shared.overrides());
        saved.put("replaced", shared.replaced());
        try {
            SyncedFiles.replace(file(), JSON.toJSONString(saved, true));
        } catch (IOException e) {
            throw new UncheckedIOException(e);
        }
    }

    Map<String, String> overrides() {
        return shared.overrides();
    }

    private static Map<String, String> live() {
        Properties all = MixAll.object2Properties(Broker.get().controller.getBrokerConfig());
        all.putAll(MixAll.object2Properties(Broker.get().controller.getMessageStoreConfig()));
        Map<String, String> values = new HashMap<>();
        SharedSettings.KEYS.forEach(key -> values.put(key, all.getProperty(key)));
        return values;
    }

    /** After RocketMQ has carried out an admin request for these keys. */
    synchronized void adopt(Set<String> keys) {
        Map<String, String> values = live();
        keys.forEach(key -> shared.change(key, values.get(key), System.currentTimeMillis()));
        publish();
        save();
    }

    synchronized void restore(String key, String override) {
        shared.restore(key, override);
        publish();
        save();
    }

    synchronized void dropEdited() {
        shared.dropEdited();
        publish();
    }

    private void publish() {
        Properties values = new Properties();
        values.putAll(shared.values());
        MixAll.properties2Object(values, Broker.get().controller.getBrokerConfig());
        MixAll.properties2Object(values, Broker.get().controller.getMessageStoreConfig());
        // RocketMQ passes them on to DLedger only a minute after the start, and not while a log from before DLedger exists.
        if (Broker.get().store.getMinPhyOffset() == Raft.get().log.getMinOffset()) {
            REFRESH_CONFIG.call(Broker.get().store.getCommitLog());
        }
    }
}
