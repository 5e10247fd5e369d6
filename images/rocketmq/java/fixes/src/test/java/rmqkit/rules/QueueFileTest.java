package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.ByteBuffer;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class QueueFileTest {
    /** Each entry is POSITION+SIZE, and the log ends at 1000. */
    @ParameterizedTest
    @CsvSource({
        "100+10 200+10 0+0,          2, true",
        "0+2147483647 200+10,        2, true",
        "100+10 990+10,              2, true",
        "100+10 0+0 300+10,          3, false",
        "100+10 50+10,               2, false",
        "100+-10 200+10,             2, false",
        "100+10 991+10,              2, false",
        "100+10 0+2147483647,        2, false",
        "100+10 0+4,                 1, false",
    })
    void aQueueHasItsListedEntriesInOrder(String entries, int listed, boolean isWhole) {
        ByteBuffer file = ByteBuffer.allocate(100);
        for (String entry : entries.split(" ", -1)) {
            String[] fields = entry.split("\\+", -1);
            file.putLong(Long.parseLong(fields[0])).putInt(Integer.parseInt(fields[1])).putLong(0);
        }
        assertEquals(isWhole, QueueFile.isWhole(file.flip(), listed * 20, 1000));
    }
}
