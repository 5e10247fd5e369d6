package rmqkit.fixes;

import java.io.FileOutputStream;
import java.io.IOException;
import java.nio.channels.FileChannel;
import java.nio.file.Files;
import java.nio.file.NoSuchFileException;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.nio.file.StandardCopyOption;
import java.util.Arrays;
import java.util.List;

/** Writes that outlast a power failure. */
public final class SyncedFiles {
    private SyncedFiles() {
    }

    public static void replace(Path file, String text) throws IOException {
        byte[] content = text.getBytes(); // RocketMQ reads it in the default charset, too
        Path folder = file.toAbsolutePath().getParent();
        Path next = Paths.get(file + ".tmp");
        // One lock for each file, so that a vote does not wait for the offsets.
        synchronized (file.toString().intern()) {
            if (Files.exists(file) && Arrays.equals(Files.readAllBytes(file), content)) {
                return;
            }
            folder.toFile().mkdirs();
            try (FileOutputStream output = new FileOutputStream(next.toFile())) {
                output.write(content);
                output.getFD().sync();
            }
            Files.move(next, file, StandardCopyOption.ATOMIC_MOVE);
            syncFolder(folder);
            // Nothing updates RocketMQ's backup any more, so it must never be loaded.
            Files.deleteIfExists(Paths.get(file + ".bak"));
        }
    }

    /** Syncs files that RocketMQ has mapped into memory, and then their folder. */
    public static void syncFiles(List<Path> files) throws IOException {
        for (Path file : files) {
            try (FileChannel channel = FileChannel.open(file)) {
                channel.force(false);
            } catch (NoSuchFileException e) {
                // It has just expired.
            }
        }
        if (!files.isEmpty()) {
            syncFolder(files.get(0).getParent());
        }
    }

    public static void syncFolder(Path folder) throws IOException {
        try (FileChannel channel = FileChannel.open(folder)) {
            channel.force(true);
        }
    }
}
