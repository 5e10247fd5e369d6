package rmqkit.fixes.raft;

import java.io.IOException;
import java.nio.ByteBuffer;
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

    /** Checks the body of an entry that has no seal. */
    TornEnd.Message check(ByteBuffer body);

    /** Why this replica cannot store or deliver messages now. It is asked about twice a second. */
    Optional<String> obstacle();

    /** Tells "rmqkit status" why this replica waits. The text is empty if it does not. */
    void showWaiting(String text);

    /** Tells "rmqkit status" how often this process has repaired its store. */
    void showRepairs(int count);

    /** More entries are committed. This must not block. */
    void onCommit();
}
