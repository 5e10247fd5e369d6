package rmqkit.fixes.raft;

import io.openmessaging.storage.dledger.MemberState;
import java.io.IOException;
import java.nio.file.Paths;
import net.bytebuddy.asm.Advice;
import rmqkit.fixes.Fix;
import rmqkit.fixes.Jvm;
import rmqkit.fixes.Patch;
import rmqkit.fixes.SyncedFiles;

/**
 * A power failure can empty the files with the term, the topics, the groups and the offsets (rocketmq #9705, #3401).
 * This fix replaces them atomically, and syncs them.
 */
@Fix
public final class UnsyncedFiles {
    @Patch(type = Patch.DLEDGER + "utils.IOUtils", method = "string2File")
    static class OfDLedger {
        @Advice.OnMethodEnter(skipOn = Advice.OnNonDefaultValue.class)
        static boolean skipOriginal(@Advice.Argument(0) String text, @Advice.Argument(1) String file) throws IOException {
            try {
                SyncedFiles.replace(Paths.get(file), text);
            } catch (IOException e) {
                if (file.endsWith(MemberState.TERM_PERSIST_FILE)) {
                    Jvm.halt("cannot store the term", e); // DLedger would vote anyway
                }
                throw e;
            }
            return true;
        }
    }
}
