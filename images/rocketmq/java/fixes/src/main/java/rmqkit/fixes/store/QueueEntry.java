package rmqkit.fixes.store;

import java.nio.ByteBuffer;
import org.apache.rocketmq.common.MixAll;
import org.apache.rocketmq.common.topic.TopicValidator;
import org.apache.rocketmq.store.ConsumeQueue;
import org.apache.rocketmq.store.ConsumeQueueExt;
import org.apache.rocketmq.store.DispatchRequest;
import org.apache.rocketmq.store.SelectMappedBufferResult;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.QueueFile;
import rmqkit.rules.Slot;

/** A part of {@link DamagedQueue}: an entry of a consume queue, which has no checksum, and is compared with the log. */
final class QueueEntry {
    private final ConsumeQueue queue;
    private final long offset;
    final long position;
    final int size;
    /** The hash of the tag, the time of a delayed message, or an address in the queue's extension. */
    final long tag;

    private QueueEntry(ConsumeQueue queue, long offset, ByteBuffer stored) {
        this.queue = queue;
        this.offset = offset;
        position = stored.getLong(0);
        size = stored.getInt(Long.BYTES);
        tag = stored.getLong(Long.BYTES + Integer.BYTES);
    }

    /** Null if the queue does not have this offset. */
    static QueueEntry at(ConsumeQueue queue, long offset) {
        SelectMappedBufferResult stored = offset < queue.getMaxOffsetInQueue() ? queue.getIndexBuffer(offset) : null;
        if (stored == null) {
            return null;
        }
        try {
            return new QueueEntry(queue, offset, stored.getByteBuffer());
        } finally {
            stored.release();
        }
    }

    /** The message in an entry of the log, or null if it cannot be read. */
    static DispatchRequest messageIn(Slot entry) {
        SelectMappedBufferResult stored = Broker.get().store.getCommitLog().getMessage(entry.position, entry.size);
        if (stored == null) {
            return null;
        }
        try {
            // RocketMQ would allocate whatever size a damaged message claims.
            if (stored.getByteBuffer().getInt(Slot.HEADER_BYTES) != entry.size - Slot.HEADER_BYTES) {
                return null;
            }
            DispatchRequest message = Broker.get().store.getCommitLog().checkMessageAndReturnSize(stored.getByteBuffer(), false, false);
            return message.isSuccess() ? message : null;
        } finally {
            stored.release();
        }
    }

    /** Whether it leads to its own message, and that is intact. */
    boolean isRight() {
        return VerifiedReads.isInLog(position) ? describes(VerifiedReads.entryOf(position)) : hasExpired();
    }

    /** Whether a filter was right to pass over it. That needs no body, and so no checksum. */
    boolean hasRightTag() {
        return VerifiedReads.isInLog(position) ? describes(Raft.get().files.headerAt(position - Slot.HEADER_BYTES)) : hasExpired();
    }

    private boolean hasExpired() {
        QueueEntry previous = at(queue, offset - 1);
        if (position == 0 && size == QueueFile.FILLER) {
            return previous == null || previous.size == QueueFile.FILLER;
        }
        return position >= 0 && size > 0 && (previous == null || previous.position < position);
    }

    /** For a delayed message. */
    long dueAtMs() {
        ConsumeQueueExt.CqExtUnit extension = queue.isExtAddr(tag) ? queue.getExt(tag) : null;
        return extension == null ? tag : extension.getTagsCode();
    }

    private boolean describes(Slot entry) {
        DispatchRequest message = entry == null ? null : messageIn(entry);
        if (message == null || message.getMsgSize() != size) {
            return false;
        }
        if (MixAll.isLmq(queue.getTopic())) {
            return true; // a light queue has the messages of other topics
        }
        return belongsTo(queue, message) && hasTagOf(message) && (message.getConsumeQueueOffset() == offset || isBetweenItsNeighbours());
    }

    static boolean belongsTo(ConsumeQueue queue, DispatchRequest message) {
        return message.getTopic().equals(queue.getTopic()) && message.getQueueId() == queue.getQueueId();
    }

    /** The time of a delayed message depends on a setting that may have changed. */
    private boolean hasTagOf(DispatchRequest message) {
        boolean isExtended = queue.isExtAddr(tag) && queue.getExt(tag) != null;
        return tag == message.getTagsCode() || isExtended || queue.getTopic().equals(TopicValidator.RMQ_SYS_SCHEDULE_TOPIC);
    }

    /** A leader without the fixes can have given a message another offset than its queue did. */
    private boolean isBetweenItsNeighbours() {
        QueueEntry previous = at(queue, offset - 1);
        QueueEntry next = at(queue, offset + 1);
        return (previous == null || previous.position < position) && (next == null || position < next.position);
    }

    /** Returns whether that has changed it. */
    boolean pointTo(DispatchRequest message) {
        boolean isSame = position == message.getCommitLogOffset() && size == message.getMsgSize() && hasTagOf(message);
        SelectMappedBufferResult stored = isSame ? null : queue.getIndexBuffer(offset);
        if (stored == null) {
            return false;
        }
        try {
            stored.getByteBuffer().putLong(message.getCommitLogOffset()).putInt(message.getMsgSize()).putLong(message.getTagsCode());
            return true;
        } finally {
            stored.release();
        }
    }
}
