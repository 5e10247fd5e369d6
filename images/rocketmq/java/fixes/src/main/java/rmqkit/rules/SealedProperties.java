package rmqkit.rules;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.util.Map;
import java.util.Properties;
import java.util.TreeMap;
import java.util.zip.CRC32;

/** A checksum for DLedger's checkpoint, a file of whole numbers, under a key that other brokers ignore. */
public final class SealedProperties {
    private static final String KEY = "rmqkitChecksum";

    private SealedProperties() {
    }

    public static void seal(Properties content) {
        content.put(KEY, checksumOf(content));
    }

    /** Returns null if the file is damaged. One that another broker has written has no checksum. */
    public static Properties parse(byte[] file) {
        Properties content = new Properties();
        try {
            content.load(new ByteArrayInputStream(file));
        } catch (IOException | IllegalArgumentException e) {
            return null;
        }
        boolean hasOnlyNumbers = content.values().stream().allMatch(value -> value.toString().matches("-?\\d{1,18}"));
        return hasOnlyNumbers && checksumOf(content).equals(content.getProperty(KEY, checksumOf(content))) ? content : null;
    }

    private static String checksumOf(Properties content) {
        Map<Object, Object> sorted = new TreeMap<>(content);
        sorted.remove(KEY);
        CRC32 checksum = new CRC32();
        checksum.update(sorted.toString().getBytes(UTF_8));
        return Long.toString(checksum.getValue());
    }
}
