package rmqkit.simulator;

import io.openmessaging.storage.dledger.entry.DLedgerEntry;
import java.nio.file.Path;
import java.util.IdentityHashMap;
import java.util.function.Predicate;

/** One process of a {@link Machine}, from its start to its end. */
public final class Life {
    /** Unwinds a step whose process has ended. DLedger may catch it and go on, but nothing that it then does has an effect. */
    public static final class Ended extends Error {
        private static final long serialVersionUID = 1;

        Ended() {
            super(null, null, false, false);
        }
    }

    final Machine machine;
    final Disk.Mount files;
    final Scheduler.Context anyThread = new Scheduler.Context(this, null);
    final IdentityHashMap<Thread, Worker> workers = new IdentityHashMap<>();
    /** Null until it has started. */
    Replica replica;
    /** Null until it listens. */
    Network.Receiver server;
    int unansweredWrites;
    long frozenUntil;
    /** The power may fail while one of these files or folders is synced. */
    Predicate<Path> fatalSync = path -> false;
    /** The next sync of its log fails. */
    boolean failsToSync;
    boolean hasFailedToSync;

    Life(Machine machine, Disk.Mount files) {
        this.machine = machine;
        this.files = files;
    }

    /** Also an entry that damage hides, because the replica must still stand for it. */
    DLedgerEntry entry(long index) {
        DLedgerEntry entry = replica.entry(index);
        return entry == null && index <= replica.lastIndex() ? machine.damage.hiddenEntry(index) : entry;
    }

    boolean isAlive() {
        return machine.life == this;
    }

    void requireAlive() {
        if (!isAlive()) {
            throw new Ended();
        }
    }
}
