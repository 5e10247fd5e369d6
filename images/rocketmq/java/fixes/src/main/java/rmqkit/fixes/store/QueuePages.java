package rmqkit.fixes.store;

import java.io.IOException;
import java.nio.ByteBuffer;
import net.bytebuddy.asm.Advice;
import org.apache.rocketmq.store.MappedFile;
import rmqkit.fixes.Patch;

/** A part of SlowReplication, which keeps new consume queues small. */
public final class QueuePages {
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
}
