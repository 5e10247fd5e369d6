package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.StringJoiner;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import rmqkit.rules.CheckSchedule.Pass;

class CheckScheduleTest {
    @ParameterizedTest(name = "{0}")
    @CsvSource(delimiter = '|', value = {
        // the interval, the timeout, when a missed producer returns, and the passes of 130 s
        "a new master              | 60 |   6 | 999 | 6 EARLY, 60 COUNTED, 120 COUNTED",
        "a producer returns        | 60 |   6 |  30 | 6 EARLY, 30 EARLY, 60 COUNTED, 120 COUNTED",
        "just after a pass         | 60 |   6 |   7 | 6 EARLY, 12 EARLY, 60 COUNTED, 120 COUNTED",
        "just before a counted one | 60 |   6 |  58 | 6 EARLY, 58 EARLY, 64 COUNTED, 124 COUNTED",
        "a short timeout           | 60 |   1 | 999 | 1 EARLY, 60 COUNTED, 120 COUNTED",
        "a long timeout            | 60 | 300 | 999 | 6 EARLY, 60 COUNTED, 120 COUNTED",
    })
    void earlyPassesNeverHastenCountedOnes(String name, int intervalS, int timeoutS, int returnsAtS, String expected) {
        CheckSchedule schedule = new CheckSchedule(0);
        StringJoiner passes = new StringJoiner(", ");
        int passedAtS = 0;
        for (int nowS = 0; nowS < 130; nowS++) {
            Pass pass = schedule.due(nowS * 1000L, intervalS * 1000L, timeoutS * 1000L, passedAtS < returnsAtS && returnsAtS <= nowS);
            if (pass != Pass.NONE) {
                passes.add(nowS + " " + pass);
                schedule.ended(pass, nowS * 1000L);
                passedAtS = nowS;
            }
        }
        assertEquals(expected, passes.toString());
    }

    @ParameterizedTest
    @CsvSource({"499, NONE", "500, COUNTED"})
    void shortIntervalLeavesNoRoomForEarlyPasses(long nowMs, Pass expected) {
        assertEquals(expected, new CheckSchedule(0).due(nowMs, 500, 6000, true));
    }
}
