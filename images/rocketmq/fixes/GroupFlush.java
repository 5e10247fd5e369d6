package rmqkit.fixes;

import io.openmessaging.storage.dledger.store.file.MmapFile;
import io.openmessaging.storage.dledger.store.file.MmapFileList;
import java.io.IOException;
import java.nio.channels.ClosedChannelException;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.LinkedBlockingQueue;

/**
 * Syncs the log once for all requests that are waiting. It does not use DLedger's flush, which ignores errors, and takes
 * everything that it finds after a restart for flushed.
 */
public final class GroupFlush extends Thread {
    private final MmapFileList log;
    private final BlockingQueue<Callable<?>> waiting = new LinkedBlockingQueue<>();
    private long syncedPosition;
    private MmapFile lastSyncedFile;

    GroupFlush(MmapFileList log) {
        super("rmqkit-flush");
        this.log = log;
        setDaemon(true);
    }

    /** Runs an action on this thread when everything that is in the log now is on disk. */
    void then(Callable<?> action) {
        waiting.add(action);
    }

    @Override
    public void run() {
        try {
            while (true) {
                List<Callable<?>> group = new ArrayList<>();
                group.add(waiting.take());
                waiting.drainTo(group);
                sync();
                for (Callable<?> action : group) {
                    action.call();
                }
            }
        } catch (Throwable e) {
            // Linux drops the pages that it could not write, so a second attempt would succeed without them.
            Broker.say("cannot sync the log, so this broker stops: " + e + "; check its disk");
            Runtime.getRuntime().halt(1);
        }
    }

    private void sync() throws IOException {
        long end = log.getMaxWrotePosition();
        long start = Math.min(syncedPosition, end); // a follower can truncate its log
        for (MmapFile file : log.getMappedFiles()) {
            if (file.getFileFromOffset() + file.getFileSize() < start) {
                continue;
            }
            try {
                file.getFileChannel().force(false);
            } catch (ClosedChannelException deleted) {
                continue;
            }
            if (file != lastSyncedFile) {
                UnsyncedFiles.syncFolder(Paths.get(file.getFileName()).getParent());
                lastSyncedFile = file;
            }
        }
        syncedPosition = end;
    }
}
