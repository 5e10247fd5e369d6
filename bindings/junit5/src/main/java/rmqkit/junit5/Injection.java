package rmqkit.junit5;

import java.util.Map;
import org.junit.jupiter.api.Assertions;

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

    /** Undoes the fault, and waits until the cluster has recovered. Fails the test if a message fault hit nothing. */
    @Override
    public void close() {
        if (!rmqkit.open.remove(this)) {
            return;
        }
        Map<String, Object> fault = rmqkit.call("DELETE", path);
        Number hits = (Number) fault.get("hits");
        if (hits != null && hits.intValue() == 0) {
            Assertions.fail("the fault hit nothing: " + fault.get("description")
                    + "\nWhat to do: check its topic and group, and wait for the messages before it is closed");
        }
    }
}
