package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static rmqkit.rules.Texts.map;

import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The broker's file has 48, and its leader's has 72. A request at the leader has set 240. */
class SharedSettingsTest {
    @ParameterizedTest
    @CsvSource({
        "fileReservedTime, 240, true", "fileReservedTime, 7d, false", "fileReservedTime, -1, false",
        "deleteWhen, 04;16, true", "deleteWhen, 4, true", "deleteWhen, 24, false", "deleteWhen, xx, false",
        "brokerPermission, 4, true", "brokerPermission, 99, false",
        "autoCreateTopicEnable, TRUE, true", "autoCreateTopicEnable, yes, false",
        "maxMessageSize, 4194304, true", "maxMessageSize, 4194305, false",
    })
    void onlyValidValuesAreAccepted(String key, String value, boolean expected) {
        assertEquals(expected, !SharedSettings.refusal(key, value).isPresent());
    }

    @ParameterizedTest(name = "{0}")
    @CsvSource(delimiter = '|', value = {
        "the files differ           | leads; has 240",
        "a restart                  | starts 48; has 240; leads; has 240",
        "the file has the new value | starts 240; leads; has 240",
        "the file was edited later  | starts 96; has 240; leads; has 96",
        "a snapshot hides no edit   | starts 96; snapshot; starts 96; leads; has 96",
        "nor does a replay          | starts 96; forgets; snapshot; leads; has 96",
        "a request after the edit   | starts 96; request; leads; has 240",
    })
    void laterChangeWins(String name, String steps) {
        SharedSettings leader = new SharedSettings(map("hours=72"));
        SharedSettings broker = new SharedSettings(map("hours=48"));
        leader.change("hours", "240", 1);
        leader.overrides().forEach(broker::restore);
        for (String step : steps.split("; ", -1)) {
            String[] word = step.split(" ", -1);
            switch (word[0]) {
                case "starts" -> {
                    SharedSettings restarted = new SharedSettings(map("hours=" + word[1]));
                    restarted.load(broker.overrides(), broker.replaced());
                    broker = restarted;
                }
                case "request" -> {
                    leader.change("hours", "240", 1); // the clock has not advanced
                    leader.overrides().forEach(broker::restore);
                }
                case "snapshot" -> leader.overrides().forEach(broker::restore);
                case "forgets" -> broker.restore("hours", null);
                case "leads" -> broker.dropEdited();
                default -> assertEquals(map("hours=" + word[1]), broker.values(), step);
            }
        }
    }
}
