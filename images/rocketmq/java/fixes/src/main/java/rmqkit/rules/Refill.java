package rmqkit.rules;

import java.util.Collection;
import java.util.HashMap;
import java.util.Map;
import java.util.SortedSet;
import java.util.TreeSet;

/**
 * What a broker may do after it has started with an empty store, and until it has caught up.
 *
 * <p>It cannot tell a first start from a lost disk. So it may have acknowledged entries, and voted in terms, that only one
 * other broker still knows of. It therefore hears all others before it takes part, like a replica that recovers in
 * Viewstamped Replication.
 */
public final class Refill {
    private final Collection<String> others;
    private final Map<String, Long> firstTerms = new HashMap<>();
    private final Map<String, LogEnd> logs = new HashMap<>();
    private long followedTerm = -1;
    private long neededIndex;

    public Refill(Collection<String> others) {
        this.others = others;
    }

    public synchronized void heardTerm(String peer, long term) {
        if (others.contains(peer)) {
            firstTerms.putIfAbsent(peer, term);
        }
    }

    /** Each broker without a leader asks for votes, and names the end of its log. */
    public synchronized void heardCandidate(String peer, long term, LogEnd log) {
        heardTerm(peer, term);
        if (others.contains(peer)) {
            logs.put(peer, log);
        }
    }

    /** A leader of an older term may not know that it was replaced with the help of this broker. */
    public synchronized boolean mayFollow(long term) {
        return firstTerms.size() == others.size() && firstTerms.values().stream().allMatch(first -> first <= term);
    }

    public synchronized boolean mayVoteFor(long term, LogEnd candidate) {
        return mayFollow(term) && unheardCandidates().isEmpty()
            && logs.values().stream().noneMatch(log -> log.isAheadOf(candidate));
    }

    /** A candidate stores its term before it asks. So each vote from before the loss is in a term that another broker has reached. */
    public synchronized boolean mayHaveVotedIn(long term) {
        return firstTerms.size() < others.size() || firstTerms.values().stream().anyMatch(first -> first >= term);
    }

    /** The brokers that keep this one from voting. */
    public synchronized SortedSet<String> unheardCandidates() {
        SortedSet<String> unheard = new TreeSet<>(others);
        unheard.removeAll(logs.keySet());
        return unheard;
    }

    /**
     * Call this for each request of a leader that was carried out. An entry of the leader's term proves that the log has all
     * of the earlier terms. Only the first committed index counts, because under load a follower may always be a little behind.
     */
    public synchronized boolean hasCaughtUp(long leaderTerm, long committedIndex, LogEnd own) {
        if (leaderTerm != followedTerm) {
            followedTerm = leaderTerm;
            neededIndex = committedIndex;
        }
        return own.term == leaderTerm && own.index >= neededIndex;
    }
}
