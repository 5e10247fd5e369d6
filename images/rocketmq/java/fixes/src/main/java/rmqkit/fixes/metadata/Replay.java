package rmqkit.fixes.metadata;

import io.openmessaging.storage.dledger.store.file.DLedgerMmapFileStore;
import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import io.openmessaging.storage.dledger.utils.IOUtils;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.SortedMap;
import org.apache.rocketmq.store.DispatchRequest;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.QueueWriteException;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Applied;
import rmqkit.rules.MetadataRecord;

/**
 * Applies each committed record when the broker dispatches it, so that it takes effect between the same messages everywhere.
 *
 * <p>The progress is saved in DLedger's checkpoint file. Any other broker rewrites that file without our keys, which tells us
 * that the tables were changed outside the log.
 */
public final class Replay {
    /** With the name of a queue. Only snapshots have these keys. */
    static final String QUEUE_END = "end/";
    /** With a topic. Removing this key deletes the topic's queues. */
    static final String QUEUES = "queues/";
    private static final String POSITION_KEY = "rmqkitAppliedPosition";
    private static final String TERM_KEY = "rmqkitSnapshotTerm";
    private static final Hidden SAVE_CHECKPOINT = Hidden.method(Patch.DLEDGER + "store.file.DLedgerMmapFileStore", "persistCheckPoint");

    private final Object progress = new Object();
    public volatile Applied applied;
    /** When the last record was dispatched, by the clock of SteppedClock. */
    public volatile long dispatchedAtMs;
    private long dispatchedEnd;
    /** The term of the last snapshot that the files have. */
    private volatile long savedTerm = -1;

    private static Properties readCheckpoint() throws IOException {
        String text = IOUtils.file2String(Raft.get().folder().resolve(DLedgerMmapFileStore.CHECK_POINT_FILE).toString());
        return text == null ? new Properties() : IOUtils.string2Properties(text);
    }

    /** Whether the last broker on this store had these fixes. */
    public boolean ranLast() throws IOException {
        return readCheckpoint().containsKey(POSITION_KEY);
    }

    /** Whether each table must have a file. */
    public boolean hasSavedTables() throws IOException {
        return !readCheckpoint().getProperty(TERM_KEY, "-1").equals("-1");
    }

    /** Before {@link #load}. All records of the log are then applied again. */
    public void forgetSavedTables() {
        applied = new Applied(0, -1);
        saveProgress();
    }

    /** After DLedger has recovered its log. */
    public void load() throws IOException {
        Properties checkpoint = readCheckpoint();
        Metadata.get().locks.load();
        boolean hasAllSettings = Metadata.get().settings.load();
        if (checkpoint.containsKey(POSITION_KEY)) {
            // Without a snapshot's term, a follower asks for a new snapshot.
            savedTerm = hasAllSettings ? Long.parseLong(checkpoint.getProperty(TERM_KEY)) : -1;
            applied = new Applied(Long.parseLong(checkpoint.getProperty(POSITION_KEY)), savedTerm);
        } else {
            applied = Applied.afterRunWithoutRecords(Raft.get().entries.getCommittedPos());
        }
    }

    public void addProgressTo(Properties checkpoint) {
        checkpoint.put(POSITION_KEY, applied.savedPosition());
        checkpoint.put(TERM_KEY, savedTerm);
    }

    public void saveProgress() {
        SAVE_CHECKPOINT.call(Raft.get().entries);
    }

    /** All records before the position must have been dispatched. */
    public void saveTables(long position) throws IOException {
        long term = applied.snapshotTerm();
        for (Table table : Table.values()) {
            table.save();
        }
        savedTerm = term;
        applied.saved(position);
    }

    public void dispatch(DispatchRequest message) {
        long position = message.getCommitLogOffset();
        try {
            MetadataRecord record = RecordEntry.read(message);
            SortedMap<String, String> changes = record.changesFor(record.isOfSnapshot() ? ownKeys() : new ArrayList<>());
            if (applied.isNews(record, position)) {
                Table.apply(changes);
            }
            changes.forEach(Replay::applyToQueues); // always, because a broker builds its queues again after a crash
            applied.dispatched(record, position);
        } catch (QueueWriteException e) {
            throw e;
        } catch (IOException | RuntimeException e) {
            Jvm.halt("cannot apply the record at byte " + position + " of the log", e);
        }
        dispatchedAtMs = DLedgerUtils.elapsed(0);
        synchronized (progress) {
            dispatchedEnd = position + message.getMsgSize();
            progress.notifyAll();
        }
    }

    private static List<String> ownKeys() {
        List<String> keys = new ArrayList<>();
        for (Table table : Table.values()) {
            table.live().keySet().forEach(name -> keys.add(table.prefix + name));
        }
        Queues.names().forEach(name -> keys.add(QUEUE_END + name));
        return keys;
    }

    private static void applyToQueues(String key, String value) {
        if (key.startsWith(QUEUE_END)) {
            Queues.endAt(key.substring(QUEUE_END.length()), value == null ? 0 : Long.parseLong(value));
        } else if (key.startsWith(QUEUES)) {
            Queues.deleteAllOf(key.substring(QUEUES.length()));
        }
    }

    /** Returns whether the record that ends at this position has been dispatched. It may return before the time is up. */
    @SuppressWarnings("WaitNotInLoop") // the callers loop, because they also watch their leadership
    boolean awaitDispatched(long end, long timeoutMs) throws InterruptedException {
        synchronized (progress) {
            if (dispatchedEnd < end) {
                progress.wait(timeoutMs);
            }
            return dispatchedEnd >= end;
        }
    }
}
