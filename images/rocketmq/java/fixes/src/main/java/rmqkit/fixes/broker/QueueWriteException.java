package rmqkit.fixes.broker;

/** A consume queue or the index could not be written. The dispatcher tries the same entry again in its next round. */
public final class QueueWriteException extends RuntimeException {
    private static final long serialVersionUID = 1;

    public QueueWriteException() {
        super("cannot write a consume queue or the index; check the store's disk and folders");
    }
}
