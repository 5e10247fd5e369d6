package rmqkit.rules;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import java.nio.ByteBuffer;
import java.util.Properties;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;

class SealTest {
    private static final Slot SLOT = new Slot(7, 3, 1000, Slot.HEADER_BYTES + 5);

    private static ByteBuffer entry() {
        ByteBuffer entry = ByteBuffer.allocate(SLOT.size).put(SLOT.toHeader(Seal.NONE)).put("hello".getBytes()).flip();
        return entry.putLong(Seal.AT, Seal.of(entry, 0, SLOT.size));
    }

    @Test
    void theFormatStays() {
        assertEquals("5ea15ea1b508d0c1", Long.toHexString(Seal.stored(entry(), 0)));
    }

    @Test
    void everyFlippedBitBreaksTheSeal() {
        for (int bit = 0; bit < SLOT.size * Byte.SIZE; bit++) {
            ByteBuffer entry = entry();
            entry.put(bit / Byte.SIZE, (byte) (entry.get(bit / Byte.SIZE) ^ (1 << (bit % Byte.SIZE))));
            assertNotEquals(Seal.of(entry, 0, SLOT.size), Seal.stored(entry, 0));
            assertNotEquals(Seal.NONE, Seal.stored(entry, 0));
        }
    }

    @Test
    void aHeaderAndAUnitNameTheSameSlot() {
        assertEquals(SLOT, Slot.ofHeader(entry(), 0, SLOT.position));
        assertEquals(SLOT, Slot.ofUnit(ByteBuffer.wrap(SLOT.toUnit()), SLOT.index));
        assertNull(Slot.ofHeader(entry(), 0, SLOT.position + 1));
        assertNull(Slot.ofHeader(entry().limit(SLOT.size - 1), 0, SLOT.position));
        assertNull(Slot.ofUnit(ByteBuffer.wrap(SLOT.toUnit()), SLOT.index + 1));
    }

    @ParameterizedTest
    @CsvSource({"0, 2", "200, 2", "299, 2", "300, 3", "799, 7", "5000, 7"})
    void aSearchFindsTheEntryAtAPosition(long position, long index) {
        assertEquals(index, Slot.search(position, 2, 20, at -> at > 7 ? null : new Slot(at, 1, at * 100, 100)));
    }

    @Test
    void aChangedCheckpointIsDamagedButAForeignOneIsNot() {
        Properties content = new Properties();
        content.put("committedIndex", 41L);
        SealedProperties.seal(content);
        String text = "committedIndex=41\nrmqkitChecksum=" + content.get("rmqkitChecksum") + "\n";
        assertEquals("41", SealedProperties.parse(text.getBytes()).get("committedIndex"));
        assertNull(SealedProperties.parse(text.replace("=41\n", "=49\n").getBytes()));
        assertEquals("49", SealedProperties.parse("committedIndex=49\n".getBytes()).get("committedIndex"));
        assertNull(SealedProperties.parse("committedIndex=4x\n".getBytes()));
    }
}
