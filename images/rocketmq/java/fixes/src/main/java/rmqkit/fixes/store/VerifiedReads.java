package rmqkit.fixes.store;

import java.util.List;
import java.util.concurrent.locks.LockSupport;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.store.DispatchRequest;
import org.apache.rocketmq.store.QueryMessageResult;
import org.apache.rocketmq.store.SelectMappedBufferResult;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Patch;
import rmqkit.fixes.metadata.RecordEntry;
import rmqkit.fixes.raft.Polling;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Slot;

/** A part of DamagedLog: RocketMQ dispatches and looks up only intact messages. {@link DamagedQueue} does that for pulls. */
public final class VerifiedReads {
    /** Set while a thread starts the store. */
    public static final ThreadLocal<Boolean> STARTING = new ThreadLocal<>();
    private static final Hidden FOUND = Hidden.field(Patch.ROCKETMQ + "store.QueryMessageResult", "messageMapedList");

    /** RocketMQ would pass over the rest of the file. Now it waits for the repair. */
    @Patch(type = Patch.ROCKETMQ + "store.dledger.DLedgerCommitLog", method = "getData", arguments = 1)
    static class Dispatch {
        @Advice.OnMethodExit
        static void exit(@Advice.Return(readOnly = false) SelectMappedBufferResult entries) {
            entries = intactPartOf(entries);
        }
    }

    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "start")
    static class NoteStart {
        @Advice.OnMethodEnter
        static void enter() {
            STARTING.set(true);
        }

        @Advice.OnMethodExit
        static void exit() {
            STARTING.remove();
        }
    }

    /** The start waits for the dispatcher before it starts Raft, without which nothing is repaired. */
    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "dispatchBehindBytes")
    static class StartWithDamage {
        @Advice.OnMethodExit
        static void exit(@Advice.Return(readOnly = false) long bytes) {
            if (bytes > 0 && STARTING.get() != null && isDamagedAt(Raft.get().entries.getCommittedPos() - bytes)) {
                bytes = 0;
            }
        }
    }

    /** For retries, transactions and queries by id, which then fail. */
    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = {"lookMessageByOffset", "selectOneMessageByOffset"}, arguments = 1)
    static class LookUp {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) long position) {
            return !mayRead(position);
        }
    }

    /** For a delayed message, which RocketMQ would pass over if it got null. */
    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "lookMessageByOffset", arguments = 2)
    static class LookUpWithSize {
        @Advice.OnMethodEnter
        static void enter(@Advice.Argument(0) long position) {
            require(position);
        }
    }

    @Patch(type = Patch.ROCKETMQ + "store.DefaultMessageStore", method = "queryMessage")
    static class Query {
        @Advice.OnMethodExit
        static void exit(@Advice.Return QueryMessageResult found) {
            requireAll(found);
        }
    }

    /** RocketMQ's own log, from before a migration to DLedger, is not checked. Neither is what has expired. */
    static boolean isInLog(long messagePosition) {
        return messagePosition >= Raft.get().files.start() + Slot.HEADER_BYTES;
    }

    /** Null unless an intact message begins at this position. */
    static Slot entryOf(long messagePosition) {
        long position = messagePosition - Slot.HEADER_BYTES;
        Slot entry = Raft.get().files.intactAt(position);
        if (entry == null) {
            Raft.get().damage.suspectPosition(position);
        }
        return entry;
    }

    public static boolean mayRead(long messagePosition) {
        return !isInLog(messagePosition) || entryOf(messagePosition) != null;
    }

    public static void require(long messagePosition) {
        if (!mayRead(messagePosition)) {
            throw new IllegalStateException("the message at byte " + messagePosition + " of the log is damaged; try again");
        }
    }

    @SuppressWarnings("unchecked")
    public static void requireAll(QueryMessageResult found) {
        try {
            ((List<SelectMappedBufferResult>) FOUND.get(found)).forEach(message -> require(message.getStartOffset()));
        } catch (IllegalStateException e) {
            found.release();
            throw e;
        }
    }

    public static boolean isDamagedAt(long position) {
        return position >= Raft.get().log.getMinOffset() && Raft.get().files.intactAt(position) == null && !Raft.get().files.isFillerAt(position);
    }

    public static SelectMappedBufferResult intactPartOf(SelectMappedBufferResult entries) {
        Raft raft = Raft.get();
        if (entries == null || entries.getStartOffset() < raft.log.getMinOffset()) {
            return entries;
        }
        int bytes = raft.files.intactBytes(entries.getByteBuffer(), entries.getStartOffset());
        if (bytes > 0) {
            entries.setSize(bytes);
            return entries;
        }
        if (raft.files.isFillerAt(entries.getStartOffset())) {
            return entries;
        }
        // Such a message gets its place in its queue, where pulls refuse it. Otherwise no later one would be delivered.
        Slot lost = Slot.ofHeader(entries.getByteBuffer(), 0, entries.getStartOffset());
        DispatchRequest message = lost != null && raft.damage.isLost(lost.index) ? QueueEntry.messageIn(lost) : null;
        if (message != null && !RecordEntry.isRecord(message) && message.getCommitLogOffset() == lost.position + Slot.HEADER_BYTES) {
            entries.setSize(lost.size);
            return entries;
        }
        entries.release();
        raft.damage.suspectPosition(entries.getStartOffset());
        LockSupport.parkNanos(Polling.IDLE_NS);
        return null;
    }
}
