package rmqkit.fixes.store;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.File;
import java.io.IOException;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import org.apache.rocketmq.store.index.IndexFile;
import org.junit.jupiter.api.io.TempDir;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import rmqkit.QueueRepair;

/** RocketMQ's own class writes and reads the files. Two files index the messages at 100, 200, and so on up to 800. */
class IndexRepairTest {
    private static final int SLOTS = 2;
    private static final int CAPACITY = 6;

    @TempDir
    Path folder;

    @ParameterizedTest
    @CsvSource({"0, 0", "100, 0", "101, 1", "500, 4", "600, 5", "700, 6", "9000, 8"})
    void keepsMessagesBeforePosition(long position, int kept) throws IOException {
        IndexFile first = open(folder.resolve("1").toFile());
        IndexFile second = open(folder.resolve("2").toFile());
        List<Long> messages = new ArrayList<>();
        for (long at = 100; at <= 800; at += 100) {
            (first.isWriteFull() ? second : first).putKey("key" + at % 300, at, 1_000_000 + at * 10);
            messages.add(at);
        }

        new IndexRepair(SLOTS, CAPACITY).cut(folder, position);

        List<Long> found = new ArrayList<>();
        for (File path : QueueRepair.sortedFiles(folder.toFile())) {
            IndexFile file = open(path);
            file.load();
            for (String key : new String[] {"key0", "key100", "key200"}) {
                file.selectPhyOffset(found, key, 100, 0, Long.MAX_VALUE);
            }
        }
        Collections.sort(found);
        assertEquals(messages.subList(0, kept), found);
    }

    private static IndexFile open(File path) throws IOException {
        return new IndexFile(path.toString(), SLOTS, CAPACITY, 0, 0);
    }
}
