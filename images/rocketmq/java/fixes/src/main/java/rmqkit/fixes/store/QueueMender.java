package rmqkit.fixes.store;

import java.util.HashMap;
import java.util.Map;
import org.apache.rocketmq.store.ConsumeQueue;
import org.apache.rocketmq.store.DispatchRequest;
import rmqkit.fixes.raft.LogFiles;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Slot;

/** A part of {@link DamagedQueue}: finds the messages of wrong entries in the log, between those of the right ones around them. */
final class QueueMender {
    /** A reader looks at no more entries at once (DefaultMessageStore.getMessage). */
    private static final int SEARCHED_ENTRIES = 800;
    private static final int MOST_ENTRIES = 10_000;

    private QueueMender() {
    }

    static void mend(ConsumeQueue queue, long suspected) {
        long first = suspected;
        while (first < suspected + SEARCHED_ENTRIES && !isWrong(queue, first)) {
            first++;
        }
        long until = first;
        while (until < first + MOST_ENTRIES && isWrong(queue, until)) {
            until++;
        }
        if (until == first) {
            return;
        }
        int changed = 0;
        for (DispatchRequest message : search(queue, first, until).values()) {
            QueueEntry entry = QueueEntry.at(queue, message.getConsumeQueueOffset());
            changed += entry != null && entry.pointTo(message) ? 1 : 0;
        }
        if (changed > 0) {
            Raft.get().repaired("the queue " + queue.getTopic() + "/" + queue.getQueueId() + " at offset " + first + " from its log");
        }
    }

    private static boolean isWrong(ConsumeQueue queue, long offset) {
        QueueEntry entry = QueueEntry.at(queue, offset);
        return entry != null && !entry.isRight();
    }

    /** The position in the log of the entry that has the message at this offset, if the queue is right about it. */
    private static long positionOf(ConsumeQueue queue, long offset, long otherwise) {
        QueueEntry entry = QueueEntry.at(queue, offset);
        return entry != null && VerifiedReads.isInLog(entry.position) && entry.isRight() ? entry.position - Slot.HEADER_BYTES : otherwise;
    }

    /** The last message with an offset counts, because a deleted topic of the same name has had it before. */
    private static Map<Long, DispatchRequest> search(ConsumeQueue queue, long first, long until) {
        Raft raft = Raft.get();
        LogFiles files = raft.files;
        Map<Long, DispatchRequest> found = new HashMap<>();
        long end = positionOf(queue, until, raft.entries.getCommittedPos());
        for (long position = positionOf(queue, first - 1, raft.log.getMinOffset()); position < end; ) {
            Slot entry = files.intactAt(position);
            if (entry == null && !files.isFillerAt(position)) {
                raft.damage.suspectPosition(position); // the log comes first, and the reader will ask again
                return new HashMap<>();
            }
            DispatchRequest message = entry == null ? null : QueueEntry.messageIn(entry);
            if (message != null && QueueEntry.belongsTo(queue, message) && message.getConsumeQueueOffset() >= first && message.getConsumeQueueOffset() < until) {
                found.put(message.getConsumeQueueOffset(), message);
            }
            position = entry == null ? files.nextFileAfter(position) : entry.end();
        }
        return found;
    }
}
