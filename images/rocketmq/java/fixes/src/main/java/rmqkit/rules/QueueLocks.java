package rmqkit.rules;

import java.util.Collections;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Consumer;

/**
 * Which orderly consumer holds each queue. A grant is a text for the log: a stamp that makes each renewal a change, a space, and
 * the client. Each broker times a grant from when it has got it, so clocks need not agree, and a failover prolongs no lock.
 */
public final class QueueLocks {
    private final long leaseNs;
    private final Consumer<String> onChange;
    private final Map<String, String> grants = new ConcurrentHashMap<>();
    private final Map<String, Long> grantedAtNs = new ConcurrentHashMap<>();
    private long sweptAtNs;

    /** {@code onChange} gets each queue whose grant the master must record. */
    public QueueLocks(long leaseNs, long nowNs, Consumer<String> onChange) {
        this.leaseNs = leaseNs;
        this.onChange = onChange;
        sweptAtNs = nowNs;
    }

    public Map<String, String> grants() {
        return Collections.unmodifiableMap(grants);
    }

    public synchronized boolean lock(String queue, String client, long nowNs) {
        if (nowNs - sweptAtNs > leaseNs) {
            sweptAtNs = nowNs;
            grants.keySet().stream().filter(each -> isExpired(each, nowNs)).forEach(this::release);
        }
        if (grants.containsKey(queue) && !holds(queue, client) && !isExpired(queue, nowNs)) {
            return false;
        }
        restore(queue, nowNs + " " + client, nowNs);
        onChange.accept(queue);
        return true;
    }

    public synchronized void unlock(String queue, String client) {
        if (holds(queue, client)) {
            release(queue);
        }
    }

    /** Takes one of the master's {@link #grants}, or null to remove it. Snapshots repeat them. */
    public synchronized void restore(String queue, String grant, long nowNs) {
        if (grant == null) {
            grants.remove(queue);
            grantedAtNs.remove(queue);
        } else if (!grant.equals(grants.put(queue, grant))) {
            grantedAtNs.put(queue, nowNs);
        }
    }

    private void release(String queue) {
        restore(queue, null, 0);
        onChange.accept(queue);
    }

    private boolean holds(String queue, String client) {
        String grant = grants.get(queue);
        return grant != null && grant.substring(grant.indexOf(' ') + 1).equals(client);
    }

    private boolean isExpired(String queue, long nowNs) {
        return nowNs - grantedAtNs.get(queue) > leaseNs;
    }
}
