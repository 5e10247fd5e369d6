package rmqkit.fixes.accounts;

import java.util.Optional;
import org.apache.rocketmq.common.message.MessageDecoder;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.store.SelectMappedBufferResult;
import rmqkit.fixes.broker.Broker;
import rmqkit.fixes.raft.LogFiles;
import rmqkit.fixes.raft.Raft;
import rmqkit.rules.Slot;

/** Finds out whose message is at a position that a client has named. */
final class StoredMessages {
    private StoredMessages() {
    }

    /** Returns the message without its body. */
    static Optional<MessageExt> at(long position) {
        SelectMappedBufferResult bytes = isEntry(position) ? Broker.get().store.selectOneMessageByOffset(position) : null;
        if (bytes == null) {
            return Optional.empty();
        }
        try {
            return Optional.ofNullable(MessageDecoder.decode(bytes.getByteBuffer(), false, false));
        } finally {
            bytes.release();
        }
    }

    /** A body can imitate an entry, but not its place in the index. What precedes the log is from before a migration to DLedger. */
    private static boolean isEntry(long position) {
        LogFiles files = Raft.get().files;
        if (position < files.start()) {
            return true;
        }
        Slot entry = files.headerAt(position - Slot.HEADER_BYTES);
        return entry != null && entry.equals(files.sound(entry.index));
    }
}
