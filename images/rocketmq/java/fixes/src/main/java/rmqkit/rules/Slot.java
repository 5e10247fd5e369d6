package rmqkit.rules;

import java.nio.ByteBuffer;
import java.util.function.LongFunction;

/** The place and the identity of an entry. DLedger stores both twice: in the entry's header, and in a unit of its index. */
public final class Slot {
    public static final int HEADER_BYTES = 48;
    public static final int UNIT_BYTES = 32;
    private static final int MAGIC = 1;
    private static final int FILLER = -1;

    public final long index;
    public final long term;
    public final long position;
    public final int size;

    public Slot(long index, long term, long position, int size) {
        this.index = index;
        this.term = term;
        this.position = position;
        this.size = size;
    }

    /** Null unless byte {@code at} of the buffer begins the header of a whole entry for this position of the log. */
    public static Slot ofHeader(ByteBuffer file, int at, long position) {
        if (file.limit() - at < HEADER_BYTES || file.getInt(at) != MAGIC || file.getLong(at + 24) != position) {
            return null;
        }
        int size = file.getInt(at + 4);
        boolean fits = size >= HEADER_BYTES && size <= file.limit() - at && file.getInt(at + 44) == size - HEADER_BYTES;
        return fits ? new Slot(file.getLong(at + 8), file.getLong(at + 16), position, size) : null;
    }

    /** Null unless the buffer begins with a unit for this index. */
    public static Slot ofUnit(ByteBuffer unit, long index) {
        if (unit.limit() < UNIT_BYTES || unit.getInt(0) != MAGIC || unit.getLong(16) != index || unit.getInt(12) < HEADER_BYTES) {
            return null;
        }
        return new Slot(index, unit.getLong(24), unit.getLong(4), unit.getInt(12));
    }

    /** A filler takes the rest of a file that has no room for the next entry. */
    public static boolean isFiller(ByteBuffer file, int at, int bytesLeft) {
        return file.limit() - at >= 2 * Integer.BYTES && file.getInt(at) == FILLER && file.getInt(at + 4) == bytesLeft;
    }

    public static byte[] filler(int bytesLeft) {
        return ByteBuffer.allocate(2 * Integer.BYTES).putInt(FILLER).putInt(bytesLeft).array();
    }

    /** Returns the last index whose entry begins at the position or before it, or {@code first}. A null unit counts as later. */
    public static long search(long position, long first, long last, LongFunction<Slot> units) {
        long low = first;
        long high = last;
        while (low < high) {
            long middle = (low + high + 1) / 2;
            Slot unit = units.apply(middle);
            if (unit != null && unit.position <= position) {
                low = middle;
            } else {
                high = middle - 1;
            }
        }
        return low;
    }

    public long end() {
        return position + size;
    }

    public byte[] toUnit() {
        return ByteBuffer.allocate(UNIT_BYTES).putInt(MAGIC).putLong(position).putInt(size).putLong(index).putLong(term).array();
    }

    /** Keeps the {@link Seal} of the damaged header, which then tells whether the rest is intact. */
    public byte[] toHeader(long seal) {
        ByteBuffer header = ByteBuffer.allocate(HEADER_BYTES).putInt(MAGIC).putInt(size).putLong(index).putLong(term).putLong(position);
        return header.putInt(0).putLong(seal).putInt(size - HEADER_BYTES).array();
    }

    @Override
    public boolean equals(Object other) {
        if (!(other instanceof Slot)) {
            return false;
        }
        Slot slot = (Slot) other;
        return index == slot.index && term == slot.term && position == slot.position && size == slot.size;
    }

    @Override
    public int hashCode() {
        return Long.hashCode(index);
    }
}
