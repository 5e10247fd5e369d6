package rmqkit.fixes.metadata;

/** A record was not written, or no majority confirmed it in time. In the second case, it may still take effect. */
public final class NotCommittedException extends RuntimeException {
    private static final long serialVersionUID = 1;

    NotCommittedException(String message) {
        super(message);
    }
}
