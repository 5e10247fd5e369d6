package rmqkit.fixes.metadata;

import rmqkit.rules.Append;
import rmqkit.rules.Expiration;

/** The state of {@link StaleMetadata} in this JVM. */
public final class Metadata {
    private static final Metadata CURRENT = new Metadata();

    public final Replay replay = new Replay();
    public final Append append = new Append();
    final Settings settings = new Settings();
    final StockCopy stockCopy = new StockCopy();
    final Expiration expiration = new Expiration(System.nanoTime());
    /** The last one, whose term may have ended. Null while a leader begins its term. */
    volatile Recorder recorder;

    private Metadata() {
    }

    public static Metadata get() {
        return CURRENT;
    }
}
