package rmqkit.driver;

import java.io.BufferedOutputStream;
import java.io.IOException;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.ArrayBlockingQueue;
import java.util.concurrent.BlockingQueue;
import org.apache.rocketmq.remoting.protocol.RemotingSerializable;

/** The driver's output: one JSON object a line, written by one thread. If the reader is slow, {@link #write} waits. */
final class Output extends Thread {
    private static final String END = "";
    private final BlockingQueue<String> waiting = new ArrayBlockingQueue<>(4096);
    private final OutputStream out;

    Output(OutputStream out) {
        super("rmqkit-output");
        this.out = new BufferedOutputStream(out, 1 << 16);
        setDaemon(true);
        start();
    }

    void write(Map<String, Object> line) {
        put(RemotingSerializable.toJson(line, false));
    }

    /** Waits until everything is written, for up to a second. */
    void finish() throws InterruptedException {
        put(END);
        join(1000);
    }

    private void put(String line) {
        boolean interrupted = false;
        while (true) {
            try {
                waiting.put(line);
                break;
            } catch (InterruptedException e) {
                interrupted = true; // the line must be written all the same
            }
        }
        if (interrupted) {
            Thread.currentThread().interrupt();
        }
    }

    @Override
    public void run() {
        try {
            while (true) {
                String line = waiting.poll();
                if (line == null) {
                    out.flush();
                    line = waiting.take();
                }
                if (line.isEmpty()) {
                    out.flush();
                    return;
                }
                out.write(line.getBytes(StandardCharsets.UTF_8));
                out.write('\n');
            }
        } catch (IOException | InterruptedException e) {
            Runtime.getRuntime().halt(3); // the reader is gone
        }
    }
}
