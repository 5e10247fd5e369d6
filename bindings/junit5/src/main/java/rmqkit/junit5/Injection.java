package rmqkit.junit5;

/** A fault that was injected. Use it in a try-with-resources statement. */
public final class Injection implements AutoCloseable {
    private final Rmqkit rmqkit;
    private final String path;

    Injection(Rmqkit rmqkit, Object id) {
        this.rmqkit = rmqkit;
        this.path = "/faults/" + id;
    }

    /** Returns how often a message fault has hit. This also works after {@link #close()}. */
    public int hits() {
        Number hits = (Number) rmqkit.call("GET", path).get("hits");
        if (hits == null) {
            throw new IllegalStateException("only message faults count their hits");
        }
        return hits.intValue();
    }

    /** Undoes the fault, and waits until the cluster has recovered. */
    @Override
    public void close() {
        rmqkit.call("DELETE", path);
    }
}
