package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.List;
import java.util.Optional;
import java.util.TreeSet;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class TouchedTest {
    @ParameterizedTest
    @CsvSource({"a, a", "a b a, a b", "a all, all", "recorded, ''"})
    void eachChangeIsTakenOnce(String steps, String expected) {
        Touched touched = new Touched();
        for (String step : steps.split(" ", -1)) {
            long version = touched.version();
            switch (step) {
                case "all" -> touched.addAll();
                case "recorded" -> touched.addRecorded();
                default -> touched.add(step);
            }
            assertTrue(touched.version() > version);
        }
        assertEquals(expected, touched.take().map(names -> String.join(" ", new TreeSet<>(names))).orElse("all"));
        assertEquals(Optional.of(List.of()), touched.take());
    }
}
