package rmqkit.rules;

import java.util.ArrayList;
import java.util.Collection;
import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicLong;

/** Which entries of a table may have changed. Touch an entry after its change, and read it after {@link #take}. */
public final class Touched {
    private final Set<String> names = ConcurrentHashMap.newKeySet();
    private final AtomicBoolean isWhole = new AtomicBoolean();
    private final AtomicLong version = new AtomicLong();

    public void add(String name) {
        version.incrementAndGet();
        names.add(name);
    }

    public void addAll() {
        version.incrementAndGet();
        isWhole.set(true);
    }

    /** For a change that is in the log already, but not in the table's file. */
    public void addRecorded() {
        version.incrementAndGet();
    }

    /** Grows with every change. */
    public long version() {
        return version.get();
    }

    /** Returns the names that were touched since the last call. Empty means that any entry may have changed. */
    public Optional<Collection<String>> take() {
        List<String> taken = new ArrayList<>();
        for (Iterator<String> each = names.iterator(); each.hasNext();) {
            taken.add(each.next());
            each.remove();
        }
        return isWhole.getAndSet(false) ? Optional.empty() : Optional.of(taken);
    }
}
