package rmqkit.rules;

import java.nio.Buffer;
import java.nio.ByteBuffer;
import java.util.zip.CRC32;

/**
 * A checksum of a whole entry. It takes DLedger's unused fields chainCrc and bodyCrc, which every broker stores and passes on.
 * RocketMQ's own checksum covers only the body of a message, and not its topic, offset or properties.
 */
public final class Seal {
    public static final int AT = 36;
    /** In the entries of a leader without this fix. */
    public static final long NONE = 0;
    /** Tells a checksum of 0 from none, and no few flipped bits can erase it. */
    private static final long MARK = 0x5EA15EA1L << Integer.SIZE;

    private Seal() {
    }

    public static long stored(ByteBuffer file, int at) {
        return file.getLong(at + AT);
    }

    /** The right seal for the entry of this size at byte {@code at} of the buffer. */
    public static long of(ByteBuffer file, int at, int size) {
        CRC32 checksum = new CRC32();
        ByteBuffer part = file.duplicate();
        ((Buffer) part).limit(at + AT).position(at); // Java 8 lacks ByteBuffer.limit(int)
        checksum.update(part);
        ((Buffer) part).limit(at + size).position(at + AT + Long.BYTES);
        checksum.update(part);
        return MARK | checksum.getValue();
    }
}
