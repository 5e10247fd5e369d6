package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.store.file.MmapFile;
import io.openmessaging.storage.dledger.store.file.MmapFileList;
import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.SyncedFiles;

/**
 * Syncs the log once for all requests that are waiting. It does not use DLedger's flush, which ignores errors, and takes
 * everything that it finds after a restart for flushed.
 */
public final class GroupFlush extends Thread {
    private final MmapFileList log;
    private final SyncedEnd syncedEnd;
    private final BlockingQueue<Runnable> waiting = new LinkedBlockingQueue<>();
    private long syncedPosition;
    private MmapFile openFile;
    /** Not DLedger's channel: Linux reports an error only once for each, and DLedger's flush could get it first. */
    private FileChannel channel;

    GroupFlush(MmapFileList log, SyncedEnd syncedEnd) {
        super("rmqkit-flush");
        this.log = log;
        this.syncedEnd = syncedEnd;
        setDaemon(true);
    }

    /** Runs an action on this thread when everything that is in the log now is on disk. */
    void then(Runnable action) {
        waiting.add(action);
    }

    @Override
    public void run() {
        try {
            while (true) {
                List<Runnable> group = new ArrayList<>();
                group.add(waiting.take());
                waiting.drainTo(group);
                sync();
                group.forEach(Runnable::run);
            }
        } catch (Throwable e) {
            // Linux drops the pages that it could not write, so a second attempt would succeed without them.
            Jvm.halt("cannot sync the log", e);
        }
    }

    private void sync() throws IOException {
        long truncations = syncedEnd.beginSync();
        long end = log.getMaxWrotePosition();
        long start = Math.min(syncedPosition, end); // a follower can truncate its log
        for (MmapFile file : log.getMappedFiles()) {
            if (file.getFileFromOffset() + file.getFileSize() >= start) {
                sync(file);
            }
        }
        syncedPosition = end;
        syncedEnd.raise(end, truncations);
    }

    private void sync(MmapFile file) throws IOException {
        if (file != openFile) {
            Path path = Paths.get(file.getFileName());
            FileChannel previous = channel;
            try {
                channel = FileChannel.open(path);
            } catch (NoSuchFileException expiredOrTruncated) {
                return;
            }
            openFile = file;
            if (previous != null) {
                previous.close();
            }
            SyncedFiles.syncFolder(path.getParent());
        }
        channel.force(false);
    }
}
