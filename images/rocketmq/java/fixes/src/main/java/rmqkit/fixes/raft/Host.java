package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import java.io.IOException;
import java.util.Optional;
import java.util.OptionalLong;
import rmqkit.rules.TornEnd;

/** What Raft needs from the program whose entries it replicates: the broker, or the simulator. */
public interface Host {
    /** Whether an entry counts only when it is on disk. */
    boolean syncsEntries();

    boolean wasStoppedUncleanly();

    /** The log is known to be on disk up to this position. */
    OptionalLong syncedPosition() throws IOException;

    /** Checks the body of an entry that a power failure may have torn. */
    TornEnd.Message check(DLedgerEntry entry);

    /** Why this replica cannot store or deliver messages now. It is asked about twice a second. */
    Optional<String> obstacle();

    /** Tells "rmqkit status" why this replica waits. The text is empty if it does not. */
    void showWaiting(String text);

    /** More entries are committed. This must not block. */
    void onCommit();
}
