package rmqkit.fixes;

import io.openmessaging.storage.dledger.store.file.MmapFile;
import java.io.IOException;
import java.nio.Buffer;
import java.nio.ByteBuffer;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.store.MappedFile;
import rmqkit.rules.Batch;

/**
 * A part of {@link SlowReplication}: DLedger appends to its log in mapped memory. After each sync, that costs a page fault, and
 * Linux may then write a megabyte for a small entry. With a system call, it knows which blocks have changed.
 */
public final class MappedWrites {
    /** Java would keep such a buffer for each thread, as large as its largest entry. DLedger appends under a lock. */
    private static final ByteBuffer OUTSIDE_HEAP = ByteBuffer.allocateDirect(Batch.MOST_BYTES);

    @Patch(type = Patch.DLEDGER + "store.file.DefaultMmapFile", method = "appendMessage", arguments = 3)
    static class Write {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.This MmapFile file) {
            return IgnoredSyncFlush.flush != null && file == Broker.log.getLastMappedFile();
        }

        @Advice.OnMethodExit
        static void exit(
                @Advice.Enter boolean skipped,
                @Advice.This MmapFile file,
                @Advice.Argument(0) byte[] data,
                @Advice.Argument(1) int offset,
                @Advice.Argument(2) int length,
                @Advice.Return(readOnly = false) boolean isWritten) {
            if (skipped) {
                isWritten = append(file, data, offset, length);
            }
        }
    }

    /** At a page fault, Linux would fill a hundred pages or more of each consume queue with zeros. Most queues never need them. */
    @Patch(type = Patch.ROCKETMQ + "store.MappedFile", method = "appendMessage", arguments = 1)
    static class BeginPageOfQueue {
        @Advice.OnMethodEnter(suppress = Throwable.class) // only the mapped write that follows counts
        static void enter(@Advice.This MappedFile file, @Advice.Argument(0) byte[] entry) throws IOException {
            int start = file.getWrotePosition();
            int end = start + entry.length;
            boolean beginsPage = (end - 1) % MappedFile.OS_PAGE_SIZE < entry.length;
            if (beginsPage && end <= file.getFileSize()) {
                file.getFileChannel().write(ByteBuffer.wrap(entry), start);
            }
        }
    }

    public static boolean append(MmapFile file, byte[] data, int offset, int length) {
        int start = file.getWrotePosition();
        if (length > file.getFileSize() - start) {
            return false;
        }
        try {
            for (int done = 0; done < length; ) {
                ((Buffer) OUTSIDE_HEAP).clear(); // Java 8 lacks ByteBuffer.clear()
                OUTSIDE_HEAP.put(data, offset + done, Math.min(length - done, OUTSIDE_HEAP.capacity()));
                ((Buffer) OUTSIDE_HEAP).flip();
                done += file.getFileChannel().write(OUTSIDE_HEAP, start + done);
            }
        } catch (IOException e) {
            Broker.halt("cannot write the log", e);
        }
        file.setWrotePosition(start + length);
        return true;
    }
}
