package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static rmqkit.rules.Texts.map;

import java.util.SortedMap;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class RecordedTest {
    private final Recorded recorded = new Recorded(1000);

    @ParameterizedTest(name = "{0}")
    @CsvSource({
        // the table now, and the changes
        "idle,     t/a=1 t/b=2,       ",
        "changed,  t/a=1 t/b=3,       t/b=3",
        "added,    t/a=1 t/b=2 t/c=3, t/c=3",
        "deleted,  t/a=1,             t/b",
        "emptied,  ,                  t/a t/b",
    })
    void writesEachChangeOnce(String name, String table, String expected) {
        recorded.wroteSnapshot(map("s/x=0 t/a=1 t/b=2 u/y=0"), 0, 100);
        SortedMap<String, String> changes = recorded.changesIn("t/", map(table));
        assertEquals(map(expected), changes);
        recorded.wroteChanges(changes);
        assertEquals(map(null), recorded.changesIn("t/", map(table)));
    }

    @ParameterizedTest(name = "{0}")
    @CsvSource({
        // the touched entries, and the changes
        "the same,      t/a=1,       ",
        "changed,       t/a=1 t/b=3, t/b=3",
        "added,         t/c=3,       t/c=3",
        "deleted,       t/b,         t/b",
        "never written, t/c,         ",
    })
    void comparesOnlyWhatWasTouched(String name, String touched, String expected) {
        recorded.wroteSnapshot(map("t/a=1 t/b=2"), 0, 100);
        assertEquals(map(expected), recorded.changesAmong(map(touched)));
    }

    /** Files have 1,000 bytes. */
    @ParameterizedTest(name = "{0}")
    @CsvSource({
        // the last snapshot's start and end, and the end of the log
        "in the same file,             100,  200,  900, false",
        "the file is just full,        100,  200, 1000, false",
        "a new file,                   100,  200, 1001, true",
        "it has begun a new file,      950, 1050, 1050, true",
        "a large one on an idle log,   100, 2500, 2500, false",
        "a large one and a message,    100, 2500, 2600, true",
    })
    void lastFileHasSnapshot(String name, long start, long end, long logEnd, boolean expected) {
        recorded.wroteSnapshot(map(null), start, end);
        assertEquals(expected, recorded.isSnapshotDue(logEnd));
    }
}
