package rmqkit.simulator;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import io.openmessaging.storage.dledger.protocol.AppendEntryResponse;
import java.util.function.Consumer;

/** What the simulator sees of a running node, whose classes have a loader of their own. */
public interface Replica {
    int FILE_BYTES = 16 * 1024;
    int INDEX_FILE_BYTES = FILE_BYTES / 8;

    long term();

    boolean leads();

    long lastIndex();

    long logBytes();

    long committedIndex();

    /** Null if the log lacks it, or it is damaged. */
    DLedgerEntry entry(long index);

    /** Returns false unless this replica is a master that can work. */
    boolean write(byte[] body, Consumer<AppendEntryResponse> onAnswer);

    /** As a broker does when it is stopped. */
    void handOver();
}
