package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.Arrays;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** Elections, Leadership and Replication. */
class RaftTest {
    /** The leader of term 4 has written the entries from 10 on. */
    @ParameterizedTest(name = "{0}")
    @CsvSource({
        "an entry of an old term,       4,  9, false",
        "its first entry,               4, 10, true",
        "a later entry,                 4, 11, true",
        "a later leader has counted it, 5,  9, true",
    })
    void commit(String name, long countedInTerm, long index, boolean expected) {
        assertEquals(expected, new Leadership(4, 10).mayCommit(countedInTerm, index));
    }

    @ParameterizedTest(name = "{0}")
    @CsvSource({
        // first, committed, the leader's index, whether the follower has that entry
        "after the committed entries,        0, 20, 20, true,  false",
        "the last committed entry differs,   0, 20, 20, false, true",
        "the first uncommitted one differs,  0, 20, 21, false, false",
        "the leader's log is shorter,        0, 20, 19, true,  true",
        "the leader began anew,             10, 20,  0, false, true",
        "the leader's entries have expired,  0, 20, 90, false, false",
        "nothing is committed,               0, -1,  0, false, false",
        "nothing committed is left,         30, 20,  0, false, false",
    })
    void truncation(String name, long first, long committed, long index, boolean hasIt, boolean expected) {
        assertEquals(expected, Replication.truncatesCommitted(first, committed, index, hasIt));
    }

    @ParameterizedTest
    @CsvSource({"0, 1000", "8388607, 1000", "8388608, 0"})
    void windowClosesByBytes(long pendingBytes, int entries) {
        assertEquals(entries, Replication.window(pendingBytes));
    }

    @ParameterizedTest
    @CsvSource({"7, true", "6, false", "9 7 -1, true", "9 6 6, false", "7 7 0 0, false", "7 7 7 0 0, true", "9 9 6 6 6, false"})
    void majorityHasEntrySeven(String lastIndexes, boolean expected) {
        List<Long> copies = Arrays.stream(lastIndexes.split(" ", -1)).map(Long::valueOf).collect(Collectors.toList());
        assertEquals(expected, Replication.majorityHas(7, copies));
    }

    @ParameterizedTest
    @CsvSource({"16777216, false", "67108864, true"})
    void oneWindowDoesNotClog(long unsentBytes, boolean expected) {
        assertEquals(expected, Replication.isClogged(unsentBytes));
    }

    @ParameterizedTest
    @CsvSource({"false, 7", "true, -1"})
    void restartedBrokerLeadsNewTerm(boolean isLogEmpty, long expected) {
        assertEquals(expected, Elections.usedTerm(7, isLogEmpty));
    }

    @ParameterizedTest
    @CsvSource({"5, false, true", "5, true, false", "4, false, false", "-1, false, false"})
    void stepDown(long followersTerm, boolean isHandingOver, boolean expected) {
        assertEquals(expected, Elections.mustStepDown(4, followersTerm, isHandingOver));
    }

    @Test
    void successorHasMost() {
        Map<String, Long> confirmed = new HashMap<>();
        assertEquals(Collections.emptyList(), Elections.successors(confirmed));
        confirmed.put("n1", 5L);
        confirmed.put("n2", 9L);
        assertEquals(Arrays.asList("n2", "n1"), Elections.successors(confirmed));
    }
}
