package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.Arrays;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

/** The empty broker's peers are a and b. A step ends with the expected answer, if it has one. A log is TERM/INDEX. */
class RefillTest {
    @ParameterizedTest(name = "{0}")
    @CsvSource(delimiter = '|', value = {
        "a first start            | asks a 1 -1/-1; vote 1 -1/-1 false; asks b 1 -1/-1; vote 1 -1/-1 true",
        "one other is down        | asks a 4 3/50; vote 4 3/50 false; follow 4 false",
        "the longer log wins      | asks a 4 3/50; asks b 4 3/90; vote 4 3/50 false; vote 4 3/90 true",
        "the newer log wins       | asks a 4 2/90; asks b 4 3/50; vote 4 2/90 false; vote 4 3/50 true",
        "an empty log never wins  | asks a 4 -1/-1; asks b 4 3/50; vote 4 -1/-1 false",
        "a term is not a log      | term a 4; asks b 4 3/50; vote 4 3/50 false; follow 4 true",
        "a replaced leader        | term a 3; term b 4; follow 3 false; follow 4 true",
        "no vote in an old term   | asks a 3 3/50; asks b 5 3/50; vote 3 3/50 false; vote 5 3/50 true",
        "later terms do not count | term a 4; term b 4; term b 9; follow 4 true",
        "only peers count         | asks a 4 3/50; asks self 4 -1/-1; vote 4 3/50 false; follow 4 false",
        "a forgotten vote         | term a 3; voted 9 true; term b 4; voted 3 true; voted 4 true; voted 5 false",
        "a new term stays new     | term a 4; term b 4; asks b 5 3/50; voted 5 false",
        "catching up              | copied 4 90 3/50 false; copied 4 95 4/89 false; copied 4 99 4/90 true",
        "an old committed index   | copied 4 10 3/50 false; copied 4 10 4/51 true",
        "a new leader has more    | copied 4 90 4/60 false; copied 5 120 5/100 false; copied 5 130 5/120 true",
    })
    void steps(String name, String steps) {
        Refill refill = new Refill(Arrays.asList("a", "b"));
        for (String step : steps.split("; ", -1)) {
            String[] word = step.split(" ", -1);
            boolean expected = Boolean.parseBoolean(word[word.length - 1]);
            switch (word[0]) {
                case "term" -> refill.heardTerm(word[1], Long.parseLong(word[2]));
                case "asks" -> refill.heardCandidate(word[1], Long.parseLong(word[2]), log(word[3]));
                case "vote" -> assertEquals(expected, refill.mayVoteFor(Long.parseLong(word[1]), log(word[2])), step);
                case "voted" -> assertEquals(expected, refill.mayHaveVotedIn(Long.parseLong(word[1])), step);
                case "follow" -> assertEquals(expected, refill.mayFollow(Long.parseLong(word[1])), step);
                case "copied" -> assertEquals(expected, refill.hasCaughtUp(Long.parseLong(word[1]), Long.parseLong(word[2]), log(word[3])), step);
                default -> throw new IllegalArgumentException(step);
            }
        }
    }

    private static LogEnd log(String text) {
        String[] parts = text.split("/", -1);
        return new LogEnd(Long.parseLong(parts[0]), Long.parseLong(parts[1]));
    }
}
