package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.HashSet;
import java.util.Set;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** A lock lasts 60 s. Each step begins with its time. */
class QueueLocksTest {
    @ParameterizedTest(name = "{0}")
    @CsvSource(delimiter = '|', value = {
        "one holder                | 0 gets a; 1 lacks b; 2 gets a",
        "only the holder unlocks   | 0 gets a; 1 unlocks b; 2 lacks b; 3 unlocks a; 4 gets b",
        "a lock expires            | 0 gets a; 60 lacks b; 61 gets b; 62 lacks a",
        "a failover keeps it       | 0 gets a; 10 failover; 11 lacks b; 12 gets a",
        "and its renewal           | 0 gets a; 50 gets a; 55 failover; 100 lacks b",
        "and its release           | 0 gets a; 1 unlocks a; 2 failover; 3 gets b",
        "failovers prolong nothing | 0 gets a; 30 failover; 59 failover; 61 gets b",
        "expired ones are removed  | 0 gets a; 61 sweeps; 62 failover; 63 sweeps",
    })
    void aQueueHasOneHolder(String name, String steps) {
        Set<String> changed = new HashSet<>();
        QueueLocks master = new QueueLocks(60, 0, changed::add);
        QueueLocks follower = new QueueLocks(60, 0, changed::add);
        for (String step : steps.split("; ", -1)) {
            String[] word = step.split(" ", -1);
            long now = Long.parseLong(word[0]);
            switch (word[1]) {
                case "unlocks" -> master.unlock("queue", word[2]);
                case "failover" -> {
                    QueueLocks former = master;
                    master = follower;
                    follower = former;
                    changed.addAll(master.grants().keySet()); // the snapshot
                }
                case "sweeps" -> {
                    master.lock("other", "c", now);
                    assertEquals(Set.of("other"), master.grants().keySet(), step);
                }
                default -> assertEquals(word[1].equals("gets"), master.lock("queue", word[2], now), step);
            }
            for (String queue : changed) {
                follower.restore(queue, master.grants().get(queue), now);
            }
            changed.clear();
        }
    }
}
