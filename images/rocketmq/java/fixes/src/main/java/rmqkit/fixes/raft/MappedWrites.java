package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.store.file.MmapFile;
import java.io.IOException;
import java.nio.Buffer;
import java.nio.ByteBuffer;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.rules.Batch;

/**
 * A part of {@link SlowReplication}: DLedger appends to its log in mapped memory. After each sync, that costs a page fault, and
 * Linux may then write a megabyte for a small entry. With a system call, it knows which blocks have changed.
 */
public final class MappedWrites {
    /** Java would keep such a buffer for each thread, as large as its largest entry. DLedger appends under a lock. */
    private final ByteBuffer outsideHeap = ByteBuffer.allocateDirect(Batch.MOST_BYTES);

    @Patch(type = Patch.DLEDGER + "store.file.DefaultMmapFile", method = "appendMessage", arguments = 3)
    static class Write {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.This MmapFile file) {
            return Raft.get().syncing.flush != null && file == Raft.get().log.getLastMappedFile();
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
                isWritten = Raft.get().writes.append(file, data, offset, length);
            }
        }
    }

    public boolean append(MmapFile file, byte[] data, int offset, int length) {
        int start = file.getWrotePosition();
        if (length > file.getFileSize() - start) {
            return false;
        }
        try {
            for (int done = 0; done < length; ) {
                ((Buffer) outsideHeap).clear(); // Java 8 lacks ByteBuffer.clear()
                outsideHeap.put(data, offset + done, Math.min(length - done, outsideHeap.capacity()));
                ((Buffer) outsideHeap).flip();
                done += file.getFileChannel().write(outsideHeap, start + done);
            }
        } catch (IOException e) {
            Jvm.halt("cannot write the log", e);
        }
        file.setWrotePosition(start + length);
        return true;
    }
}
