package rmqkit.rules;

/** One period in which this broker leads. DLedger can elect a broker twice in a term, so compare these by identity. */
public final class Leadership {
    public final long term;
    public final long firstIndex;

    public Leadership(long term, long firstIndex) {
        this.term = term;
        this.firstIndex = firstIndex;
    }

    /** A majority commits only an entry of the leader's own term, and with it all earlier ones (Raft's paper, figure 8). */
    public boolean mayCommit(long countedInTerm, long index) {
        return countedInTerm != term || index >= firstIndex;
    }
}
