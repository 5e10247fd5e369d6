package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.concurrent.TimeUnit;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** A look is SECOND POSITION END. The result is that of the last one. */
class StallTest {
    @ParameterizedTest(name = "{0}")
    @CsvSource(delimiter = '|', value = {
        "stuck                  | 0 5 9; 1 5 9; 2 5 12; 3 5 12         | true",
        "not for long           | 0 5 9; 1 5 9; 2 5 9; 2 5 9           | false",
        "a follower is quicker  | 0 5 9; 1 5 9                        | true",
        "idle                   | 0 9 9; 1 9 9; 2 9 9; 3 9 9; 4 9 9    | false",
        "work has just arrived  | 0 9 9; 1 9 9; 2 9 9; 3 9 9; 4 9 12   | false",
        "far behind, but moving | 0 1 99; 1 2 99; 2 3 99; 3 4 99       | false",
        "the process was paused | 0 5 9; 60 5 9                        | false",
        "it has recovered       | 0 5 9; 1 5 9; 2 5 9; 3 5 9; 4 6 9    | false",
    })
    void looks(String name, String looks, boolean expected) {
        boolean leads = !name.contains("follower");
        Stall stall = new Stall();
        boolean isStuck = false;
        for (String look : looks.split("; ", -1)) {
            String[] word = look.split(" ", -1);
            isStuck = stall.isStuck(Long.parseLong(word[1]), Long.parseLong(word[2]), leads, TimeUnit.SECONDS.toNanos(Long.parseLong(word[0])));
        }
        assertEquals(expected, isStuck);
    }
}
