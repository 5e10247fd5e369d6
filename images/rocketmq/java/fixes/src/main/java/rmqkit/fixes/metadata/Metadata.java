package rmqkit.fixes.metadata;

import java.util.EnumMap;
import java.util.Map;
import rmqkit.rules.Append;
import rmqkit.rules.Expiration;
import rmqkit.rules.Touched;

/** The state of {@link StaleMetadata} in this JVM. */
public final class Metadata {
    private static final Metadata CURRENT = new Metadata();

    public final Replay replay = new Replay();
    public final Append append = new Append();
    final Settings settings = new Settings();
    final ForgottenLocks locks = new ForgottenLocks();
    final StockCopy stockCopy = new StockCopy();
    final UnreadExpiry unread = new UnreadExpiry();
    final Expiration expiration = new Expiration(System.nanoTime());
    final Map<Table, Touched> touched = new EnumMap<>(Table.class);
    final Map<Table, TableFile> files = new EnumMap<>(Table.class);
    /** The last one, whose term may have ended. Null while a leader begins its term. */
    volatile Recorder recorder;

    private Metadata() {
        for (Table table : Table.values()) {
            touched.put(table, new Touched());
            files.put(table, new TableFile());
        }
    }

    public static Metadata get() {
        return CURRENT;
    }
}
