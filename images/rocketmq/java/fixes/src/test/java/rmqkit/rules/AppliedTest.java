package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.TreeMap;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The files have the records before byte 100, with a snapshot of term 3. A step has a term, and may have a position. */
class AppliedTest {
    @ParameterizedTest(name = "{0}")
    @CsvSource(delimiter = '|', value = {
        "a replay is harmless         | news 3 99 false; news 3 100 true",
        "a leader skips its own       | leads 4; news 3 100 true; news 4 200 false; news 5 300 true",
        "progress never goes back     | saved 0 200; saved 0 150; news 3 160 false",
        "the leader writes records    | matches 3; copies 3 false",
        "the leader lacks the fixes   | copies 4 false; matches 4; copies 4 true",
        "its snapshot ends the copy   | matches 4; change 4 200; copies 4 true; snapshot 4 300; copies 4 false",
        "an old snapshot is no proof  | matches 3; snapshot 2 50; copies 3 false",
        "each term is matched anew    | matches 4; copies 5 false",
        "an empty log cannot differ   | empty 4 true",
    })
    void steps(String name, String steps) {
        Applied applied = new Applied(100, 3);
        for (String step : steps.split("; ", -1)) {
            String[] word = step.split(" ", -1);
            long term = Long.parseLong(word[1]);
            boolean expected = Boolean.parseBoolean(word[word.length - 1]);
            MetadataRecord change = MetadataRecord.ofChanges(term, new TreeMap<>()).get(0);
            switch (word[0]) {
                case "leads" -> applied.leads(term);
                case "matches" -> applied.matches(term);
                case "saved" -> applied.saved(Long.parseLong(word[2]));
                case "change" -> applied.dispatched(change, Long.parseLong(word[2]));
                case "snapshot" -> applied.dispatched(MetadataRecord.ofSnapshot(term, new TreeMap<>()).get(0), Long.parseLong(word[2]));
                case "news" -> assertEquals(expected, applied.isNews(change, Long.parseLong(word[2])), step);
                case "copies", "empty" -> assertEquals(expected, applied.needsCopy(term, word[0].equals("empty")), step);
                default -> throw new IllegalArgumentException(step);
            }
        }
    }
}
