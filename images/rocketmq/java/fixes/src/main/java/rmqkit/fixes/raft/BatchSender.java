package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.protocol.DLedgerResponseCode;
import io.openmessaging.storage.dledger.store.file.SelectMmapBufferResult;
import io.openmessaging.storage.dledger.utils.DLedgerUtils;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.function.IntConsumer;
import org.apache.rocketmq.remoting.InvokeCallback;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RemotingSysResponseCode;
import rmqkit.fixes.Hidden;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.rules.Batch;
import rmqkit.rules.Window;

/**
 * Sends the log to one follower, from the moment when DLedger has matched the two logs. After any failure, DLedger compares them
 * again. DLedger also serves a follower that does not know batches, which is asked again from time to time.
 */
public final class BatchSender {
    private static final int TIMEOUT_MS = 3000;
    private static final long ASK_PAUSE_NS = TimeUnit.SECONDS.toNanos(10);
    private static final int STORED = DLedgerResponseCode.SUCCESS.getCode();
    private static final int NO_ANSWER = DLedgerResponseCode.NETWORK_ERROR.getCode();
    private static final int UNKNOWN_REQUEST = RemotingSysResponseCode.REQUEST_CODE_NOT_SUPPORTED;
    private static final Hidden ANNOUNCE_COMMIT = Hidden.method(Patch.DLEDGER + "DLedgerEntryPusher$EntryDispatcher", "doCommit");

    /** Never blocks, so it can run on the network's thread. */
    public interface QuickCallback extends InvokeCallback {
    }

    private final Raft raft;
    private final Thread dispatcher;
    private final String follower;
    /** Null unless batches are being sent. Answers to an earlier window count for nothing. */
    private volatile Window window;
    private volatile boolean knowsBatches = true;
    private volatile boolean mustCompare;
    private volatile boolean awaitsEntry;
    private volatile int failuresInRow;
    private long term;
    private long askAtNs = System.nanoTime();
    private long announceAtNs = System.nanoTime();

    BatchSender(Raft raft, Thread dispatcher, String follower) {
        this.raft = raft;
        this.dispatcher = dispatcher;
        this.follower = follower;
    }

    public synchronized void begin(long inTerm, long matchingIndex) {
        term = inTerm;
        window = knowsBatches ? new Window(matchingIndex) : null;
    }

    public synchronized void end() {
        window = null;
    }

    void noticeEntry() {
        if (awaitsEntry) {
            awaitsEntry = false;
            LockSupport.unpark(dispatcher);
        }
    }

    /** Takes one step, which may be to wait. Returns false if it is DLedger's turn. */
    public boolean work() {
        Window open = window;
        if (mustCompare) {
            mustCompare = false;
            Raft.compareAgain(dispatcher);
            DLedgerUtils.sleep(Window.pauseMs(failuresInRow));
            return true;
        }
        if (!raft.state.isLeader()) {
            awaitsEntry = true; // each term begins with one
            LockSupport.parkNanos(Polling.IDLE_NS);
            return true;
        }
        if (open == null || !leads()) {
            askIfDue();
            return false;
        }
        try {
            sendOrWait(open);
        } catch (RuntimeException e) { // for example, the entries have expired
            raft.polling.checker.getLogger().warn("cannot send entry {} to {}", open.nextIndex(), follower, e);
            fail(open, NO_ANSWER);
        }
        return true;
    }

    private boolean leads() {
        return raft.state.isLeader() && raft.state.currTerm() == term;
    }

    private void sendOrWait(Window open) {
        long now = System.nanoTime();
        if (now - announceAtNs >= 0) {
            announceAtNs = now + Polling.IDLE_NS;
            ANNOUNCE_COMMIT.call(dispatcher); // decides itself whether the follower needs news
        }
        awaitsEntry = true;
        long waiting = raft.state.getLedgerEndIndex() + 1 - open.nextIndex();
        if (waiting <= 0) {
            LockSupport.parkNanos(Polling.IDLE_NS);
            return;
        }
        awaitsEntry = false; // from here on, an answer wakes this thread
        long waitNs;
        synchronized (this) {
            waitNs = open.waitNs(now);
        }
        if (waitNs == 0) {
            send(open, waiting);
        } else {
            LockSupport.parkNanos(Math.min(waitNs, Polling.IDLE_NS));
        }
    }

    private void send(Window open, long waiting) {
        DamagedLog.requireSound(open.nextIndex());
        Batch batch;
        byte[] entries;
        SelectMmapBufferResult file = raft.log.getData(SlowCatchUp.positionOf(open.nextIndex()));
        try {
            file.setSize(raft.files.intactBytes(file.getByteBuffer(), file.getStartOffset()));
            batch = Batch.from(file.getByteBuffer(), waiting);
            entries = new byte[batch.bytes];
            file.getByteBuffer().get(entries);
        } finally {
            SelectMmapBufferResult.release(file);
        }
        RemotingCommand request = raft.receiver.request(follower, term, entries);
        if (!leads()) {
            return; // another leader may have changed the log while it was read
        }
        synchronized (this) {
            open.sent(batch, System.nanoTime());
        }
        long lastIndex = open.nextIndex() - 1;
        ask(request, code -> {
            if (code == STORED) {
                confirm(open, batch, lastIndex);
            } else {
                fail(open, code);
            }
        });
    }

    private synchronized void confirm(Window open, Batch batch, long lastIndex) {
        if (window == open) {
            failuresInRow = 0;
            open.confirmed(batch);
            raft.countReplica(term, follower, lastIndex);
            if (!awaitsEntry) {
                LockSupport.unpark(dispatcher);
            }
        }
    }

    private synchronized void fail(Window open, int code) {
        if (window == open) {
            failuresInRow++;
            if (code == UNKNOWN_REQUEST) {
                knowsBatches = false;
                Jvm.say(follower + " does not know batches, so it gets one entry at a time");
            }
            mustCompare = true;
            window = null;
            LockSupport.unpark(dispatcher);
        }
    }

    /** The follower may have been upgraded. Any answer to an empty batch shows that. */
    private void askIfDue() {
        if (knowsBatches || System.nanoTime() - askAtNs < 0) {
            return;
        }
        askAtNs = System.nanoTime() + ASK_PAUSE_NS;
        ask(raft.receiver.request(follower, term, null), code -> {
            if (code != UNKNOWN_REQUEST && code != NO_ANSWER) {
                Jvm.say(follower + " knows batches now");
                knowsBatches = true;
                mustCompare = true;
            }
        });
    }

    private void ask(RemotingCommand request, IntConsumer onCode) {
        QuickCallback callback = answer -> {
            RemotingCommand response = answer.getResponseCommand();
            onCode.accept(response == null ? NO_ANSWER : response.getCode());
        };
        try {
            raft.port.getRemotingClient().invokeAsync(raft.state.getPeerAddr(follower), request, TIMEOUT_MS, callback);
        } catch (RemotingException | InterruptedException e) {
            onCode.accept(NO_ANSWER);
        }
    }
}
