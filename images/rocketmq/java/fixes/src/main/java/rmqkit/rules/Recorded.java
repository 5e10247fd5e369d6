package rmqkit.rules;

import java.util.Map;
import java.util.NavigableMap;
import java.util.Objects;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentSkipListMap;

/** The metadata that a leader has written to its log, and what it must write next. */
public final class Recorded {
    private final NavigableMap<String, String> metadata = new ConcurrentSkipListMap<>();
    private final long fileBytes;
    private long snapshotStart;
    private long snapshotEnd;

    public Recorded(long fileBytes) {
        this.fileBytes = fileBytes;
    }

    /** Any thread may call this. Only one at a time may call the other methods. */
    public boolean has(String key) {
        return metadata.containsKey(key);
    }

    /** Compares one table, whose keys all begin with the prefix. */
    public SortedMap<String, String> changesIn(String prefix, Map<String, String> table) {
        SortedMap<String, String> changes = new TreeMap<>(table);
        metadata.subMap(prefix, prefix + Character.MAX_VALUE).forEach((key, recorded) -> {
            if (recorded.equals(table.get(key))) {
                changes.remove(key);
            } else {
                changes.putIfAbsent(key, null);
            }
        });
        return changes;
    }

    /** Compares single entries. A value of null says that the table lacks the key. */
    public SortedMap<String, String> changesAmong(Map<String, String> entries) {
        SortedMap<String, String> changes = new TreeMap<>(entries);
        changes.entrySet().removeIf(entry -> Objects.equals(entry.getValue(), metadata.get(entry.getKey())));
        return changes;
    }

    public void wroteChanges(Map<String, String> changes) {
        changes.forEach((key, value) -> {
            if (value == null) {
                metadata.remove(key);
            } else {
                metadata.put(key, value);
            }
        });
    }

    /** The positions are those of its first byte in the log, and of the byte after it. */
    public void wroteSnapshot(Map<String, String> snapshot, long start, long end) {
        metadata.putAll(snapshot);
        metadata.keySet().retainAll(snapshot.keySet());
        snapshotStart = start;
        snapshotEnd = end;
    }

    /** Only the log's last file never expires, so it needs a snapshot. One that fills files must not cause the next. */
    public boolean isSnapshotDue(long logEnd) {
        boolean beginsInLastFile = snapshotStart / fileBytes == (logEnd - 1) / fileBytes;
        boolean fitsInOneFile = snapshotEnd - snapshotStart < fileBytes / 2;
        return !beginsInLastFile && (fitsInOneFile || logEnd > snapshotEnd);
    }
}
