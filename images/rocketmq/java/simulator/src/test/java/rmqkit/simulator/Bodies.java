package rmqkit.simulator;

import static java.nio.charset.StandardCharsets.US_ASCII;

import java.nio.ByteBuffer;
import java.util.Arrays;

/** The bodies of simulated entries. Like RocketMQ's messages, they have a checksum. */
public final class Bodies {
    private Bodies() {
    }

    public static byte[] of(String name, int padding) {
        byte[] text = (name + ".".repeat(padding)).getBytes(US_ASCII);
        return ByteBuffer.allocate(Integer.BYTES + text.length).putInt(Arrays.hashCode(text)).put(text).array();
    }

    public static boolean isIntact(ByteBuffer body) {
        byte[] text = new byte[body.limit() - Integer.BYTES];
        body.get(Integer.BYTES, text);
        return body.getInt(0) == Arrays.hashCode(text);
    }
}
