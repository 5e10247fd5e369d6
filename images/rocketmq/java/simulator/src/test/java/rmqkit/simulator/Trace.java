package rmqkit.simulator;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.util.Locale;
import java.util.Objects;
import java.util.zip.CRC32;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/** Sums up all that happens in a run, so that a replay can be compared with it, and prints it on request. */
final class Trace {
    enum Detail { NONE, STEPS, FRAMES }

    private final Detail detail;
    private final Scheduler scheduler;
    private final CRC32 checksum = new CRC32();

    Trace(Detail detail, Scheduler scheduler) {
        this.detail = detail;
        this.scheduler = scheduler;
    }

    void note(String text) {
        add(Detail.STEPS, text);
    }

    void frame(Machine from, Machine to, RemotingCommand frame) {
        String text = "  " + from + " > " + to + (frame.isResponseType() ? " answer #" : " request #") + frame.getOpaque();
        add(Detail.FRAMES, text + " " + frame.getCode() + " " + Objects.toString(frame.getRemark(), ""));
        if (detail == Detail.FRAMES && (frame.getBody() != null || frame.getExtFields() != null)) {
            boolean isJson = frame.getExtFields() == null || frame.getExtFields().isEmpty();
            String content = isJson ? new String(Objects.requireNonNullElse(frame.getBody(), new byte[0]), UTF_8) : frame.getExtFields().toString();
            System.out.println(" ".repeat(16) + content.replaceAll("\"body\":\"[^\"]*\",", ""));
        }
    }

    private void add(Detail level, String text) {
        checksum.update((scheduler.now() + text).getBytes(UTF_8));
        if (detail.compareTo(level) >= 0) {
            System.out.printf(Locale.ROOT, "%10.4f %s%n", (double) scheduler.now() / Scheduler.SECOND, text);
        }
    }

    long checksum() {
        return checksum.getValue();
    }
}
