package rmqkit.fixes.metadata;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.exception.DLedgerException;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.apache.rocketmq.store.PutMessageLock;
import org.apache.rocketmq.store.config.BrokerRole;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Leadership;
import rmqkit.rules.MetadataRecord;
import rmqkit.rules.Recorded;

/**
 * Writes the changes of a leader's tables to the log, for one {@link Leadership}.
 *
 * <p>Locks are taken in this order: this object, RocketMQ's lock for messages, and DLedger's MemberState.
 */
public final class Recorder {
    /** Below the three seconds for which RocketMQ's clients wait, as DLedger's limit for a message is. */
    private static final long COMMIT_TIMEOUT_NS = TimeUnit.MILLISECONDS.toNanos(2500);
    private static final int RETRY_PAUSE_MS = 100;
    private static final Hidden MESSAGE_LOCK = Hidden.field(Patch.ROCKETMQ + "store.CommitLog", "putMessageLock");

    private final Leadership leadership;
    private final Recorded recorded = new Recorded(Raft.get().log.getMappedFileSize());
    /** RocketMQ gives a message its offset and its place in the log under this lock. */
    private final PutMessageLock messageLock;
    private volatile long lastRecordEnd;

    private Recorder(Leadership leadership) {
        this.leadership = leadership;
        messageLock = (PutMessageLock) MESSAGE_LOCK.get(Broker.get().store.getCommitLog());
    }

    /** Empty unless this broker leads, and has begun its term. */
    public static Optional<Recorder> serving() {
        Recorder recorder = Metadata.get().recorder;
        return recorder != null && Raft.get().leads(recorder.leadership) ? Optional.of(recorder) : Optional.empty();
    }

    static Recorder required() {
        return serving().orElseThrow(() -> new NotCommittedException(MetadataRequests.NOT_MASTER));
    }

    /** Makes a new leader the master, in place of DLedgerRoleChangeHandler. Gives up only if it no longer leads. */
    static void becomeMaster(Leadership leadership) throws InterruptedException {
        String problem = "";
        while (Raft.get().leads(leadership)) {
            try {
                new Recorder(leadership).beginTerm();
                synchronized (Recorder.class) {
                    Broker.get().controller.changeToMaster(BrokerRole.SYNC_MASTER);
                }
                return;
            } catch (RuntimeException e) {
                if (Raft.get().leads(leadership) && !problem.equals(e.toString())) {
                    problem = e.toString();
                    Jvm.say("this leader cannot begin term " + leadership.term + " yet: " + problem);
                }
                Thread.sleep(RETRY_PAUSE_MS);
            }
        }
    }

    public static boolean isBecomingMaster() {
        return Thread.holdsLock(Recorder.class);
    }

    /** The empty record commits all earlier entries. When it is dispatched, the tables and queues have them all. No file is saved. */
    private void beginTerm() throws InterruptedException {
        Metadata.get().recorder = null;
        Metadata.get().replay.applied.leads(leadership.term);
        append(MetadataRecord.ofChanges(leadership.term, new TreeMap<>()));
        while (!Metadata.get().replay.awaitDispatched(lastRecordEnd, RETRY_PAUSE_MS)) {
            requireLeadership();
        }
        Raft.get().emptyVoter.end();
        Broker.get().store.recoverTopicQueueTable();
        Metadata.get().settings.dropEdited();
        Settings.applyToTopics();
        writeSnapshot();
        Metadata.get().recorder = this;
    }

    /** Writes nothing if nothing has changed. */
    synchronized void record() {
        SortedMap<String, String> changes = new TreeMap<>();
        for (Table table : Table.values()) {
            changes.putAll(table.takeChanges(recorded));
        }
        if (changes.isEmpty()) {
            return;
        }
        try {
            append(MetadataRecord.ofChanges(leadership.term, changes));
        } catch (RuntimeException e) {
            changes.keySet().forEach(Table::touch);
            throw e;
        }
        recorded.wroteChanges(changes);
    }

    /** Like {@link #record}, but returns only when a majority has every record so far. */
    void commit() throws InterruptedException {
        record();
        long end = lastRecordEnd;
        long deadline = System.nanoTime() + COMMIT_TIMEOUT_NS;
        while (!Metadata.get().replay.awaitDispatched(end, RETRY_PAUSE_MS)) {
            requireLeadership();
            if (System.nanoTime() - deadline > 0) {
                throw new NotCommittedException("no majority confirmed the change in 2.5 s, but it may still take effect; repeat it");
            }
        }
        requireLeadership(); // otherwise another leader may have written that position
    }

    /** A topic that a send has created must be in the log before its first message. */
    void recordTopic(String topic) {
        if (topic != null && !recorded.has(Table.TOPICS.prefix + topic) && Table.TOPICS.live().containsKey(topic)) {
            Table.TOPICS.touched().add(topic); // the thread that has created it may not have got that far
            record();
        }
    }

    synchronized void writeSnapshotIfDue() {
        if (recorded.isSnapshotDue(Raft.get().log.getMaxWrotePosition())) {
            writeSnapshot();
        }
    }

    synchronized void writeSnapshot() {
        SortedMap<String, String> tables = new TreeMap<>();
        for (Table table : Table.values()) {
            tables.putAll(table.read());
        }
        SortedMap<String, String> snapshot = new TreeMap<>(tables);
        messageLock.lock();
        try {
            nextOffsets().forEach((queue, offset) -> {
                if (offset > 0) {
                    snapshot.put(Replay.QUEUE_END + queue, offset.toString());
                }
            });
            long start = append(MetadataRecord.ofSnapshot(leadership.term, snapshot));
            recorded.wroteSnapshot(tables, start, lastRecordEnd);
        } finally {
            messageLock.unlock();
        }
    }

    /**
     * Each broker deletes the queues when it dispatches this record, also the leader. Later messages count from 0, so the
     * consumers' offsets go, too.
     */
    synchronized void deleteTopic(String topic) {
        record();
        SortedMap<String, String> changes = new TreeMap<>();
        changes.put(Table.TOPICS.prefix + topic, null);
        changes.put(Replay.QUEUES + topic, null);
        for (String name : Table.OFFSETS.live().keySet()) {
            if (name.startsWith(topic + "@")) {
                changes.put(Table.OFFSETS.prefix + name, null);
            }
        }
        messageLock.lock();
        try {
            append(MetadataRecord.ofChanges(leadership.term, changes));
            nextOffsets().keySet().removeIf(queue -> Queues.topicOf(queue).equals(topic));
            recorded.wroteChanges(changes);
            Table.apply(changes);
        } finally {
            messageLock.unlock();
        }
    }

    private static Map<String, Long> nextOffsets() {
        return Broker.get().store.getCommitLog().getTopicQueueTable();
    }

    /** Returns the position of the first record. */
    private long append(List<MetadataRecord> records) {
        List<DLedgerEntry> entries = records.stream().map(RecordEntry::of).collect(Collectors.toList());
        synchronized (Raft.get().state) {
            requireLeadership();
            try {
                for (DLedgerEntry entry : entries) {
                    Raft.get().entries.appendAsLeader(entry);
                    Raft.get().pusher.waitAck(entry, false);
                    lastRecordEnd = entry.getPos() + entry.getSize();
                }
            } catch (DLedgerException e) {
                throw new NotCommittedException("the change was not stored: " + e.getCode());
            }
        }
        return entries.get(0).getPos();
    }

    private void requireLeadership() {
        if (!Raft.get().leads(leadership)) {
            throw new NotCommittedException("this broker no longer leads; repeat the change at the new master");
        }
    }
}
