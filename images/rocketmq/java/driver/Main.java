package rmqkit.driver;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.lang.invoke.MethodHandles;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.common.MQVersion;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.netty.NettyClientConfig;
import org.apache.rocketmq.remoting.netty.NettyRemotingClient;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;
import org.apache.rocketmq.remoting.protocol.RemotingSerializable;

/**
 * Runs the official Java client for rmqkit, which sends commands and reads answers as lines of JSON (../README.md).
 * The program ends when its standard input is closed, so it never outlives rmqkit.
 */
public final class Main {
    /** Increased when the protocol changes. rmqkit refuses other versions. */
    private static final int PROTOCOL = 1;
    private static final long LAST_WORDS_MS = 8_000;
    private static final long WARM_UP_MS = 10_000;
    /** The class RequestCode is in another package in RocketMQ 5. */
    private static final int GET_BROKER_CLUSTER_INFO = 106;

    private final Output output;
    private final Map<String, Producer> producers = new ConcurrentHashMap<>();
    private final Map<String, Consumer> consumers = new ConcurrentHashMap<>();
    private boolean warm;

    private Main(Output output) {
        this.output = output;
    }

    public static void main(String[] args) throws Exception {
        // On Java 8, the fastjson2 of 5.5.1 fails with "Invalid caller" if it is loaded before this class is initialized.
        MethodHandles.lookup();
        PrintStream out = System.out;
        System.setOut(System.err); // output of libraries must not get between the lines
        Output output = new Output(out);
        output.write(Command.fields("event", "hello", "protocol", PROTOCOL, "client",
            MQVersion.getVersionDesc(MQVersion.CURRENT_VERSION), "java", System.getProperty("java.version")));
        Main main = new Main(output);
        BufferedReader in = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line = in.readLine(); line != null; line = in.readLine()) {
            if (!line.trim().isEmpty()) {
                main.take(line);
            }
        }
        main.end();
    }

    private void take(String line) {
        long id = -1;
        try {
            Command command = new Command(RemotingSerializable.fromJson(line, Map.class));
            id = command.number("id");
            act(id, command);
        } catch (Throwable e) {
            output.write(Command.fields("id", id, "ok", false, "error", Attempts.error(e)));
        }
    }

    private void act(long id, Command command) throws Exception {
        String verb = command.text("do");
        switch (verb) {
            case "ping":
                done(id, Command.fields());
                break;
            case "producer":
            case "consumer":
            case "close":
                apart(id, verb, command); // these are slow, and other commands need not wait
                break;
            case "send":
                producer(command).send(id, command);
                break;
            case "oneway":
                producer(command).oneway(id, command);
                break;
            case "batch":
                producer(command).batch(id, command);
                break;
            case "transaction":
                producer(command).transaction(id, command);
                break;
            case "search":
                producer(command).search(id, command);
                break;
            case "ack":
                consumer(command).ack(command.texts("tokens"), !command.flag("later"));
                done(id, Command.fields());
                break;
            case "assignment":
                done(id, Command.fields("queues", consumer(command).assignment()));
                break;
            default:
                throw new IllegalArgumentException("unknown command: " + verb);
        }
    }

    private void apart(long id, String verb, Command command) {
        Thread thread = new Thread(() -> {
            try {
                openOrClose(verb, command);
                done(id, Command.fields());
            } catch (Throwable e) {
                output.write(Command.fields("id", id, "ok", false, "error", Attempts.error(e)));
            }
        }, "rmqkit-" + verb);
        thread.setDaemon(true);
        thread.start();
    }

    private void openOrClose(String verb, Command command) throws Exception {
        String name = command.text("name");
        if (!verb.equals("close")) {
            warmUp(command.text("namesrv").split(";")[0]);
        }
        if (verb.equals("producer")) {
            producers.put(name, new Producer(command, output));
        } else if (verb.equals("consumer")) {
            consumers.put(name, new Consumer(command, output));
        } else {
            Producer producer = producers.remove(name);
            Consumer consumer = consumers.remove(name);
            if (producer == null && consumer == null) {
                throw new IllegalArgumentException("there is no producer or consumer " + name);
            }
            if (producer != null) {
                producer.close();
            }
            if (consumer != null) {
                consumer.close();
            }
        }
    }

    /**
     * Sends the JVM's first request. It loads so many classes that it takes seconds on a busy machine, and a client gives up
     * its request for a route after three.
     */
    private synchronized void warmUp(String nameserver) throws InterruptedException {
        if (warm) {
            return;
        }
        warm = true;
        NettyRemotingClient client = new NettyRemotingClient(new NettyClientConfig());
        client.start();
        try {
            client.invokeSync(nameserver, RemotingCommand.createRequestCommand(GET_BROKER_CLUSTER_INFO, null), WARM_UP_MS);
        } catch (RemotingException e) {
            // The client will report it, unless it reaches another NameServer.
        } finally {
            client.shutdown();
        }
    }

    private Producer producer(Command command) {
        return known(producers, command.text("producer"), "producer");
    }

    private Consumer consumer(Command command) {
        return known(consumers, command.text("consumer"), "consumer");
    }

    private static <T> T known(Map<String, T> all, String name, String what) {
        T found = all.get(name);
        if (found == null) {
            throw new IllegalArgumentException("there is no " + what + " " + name + "; open are " + all.keySet());
        }
        return found;
    }

    private void done(long id, Map<String, Object> answer) {
        Map<String, Object> line = Command.fields("id", id, "ok", true);
        line.putAll(answer);
        output.write(line);
    }

    /** Unregisters consumers from their brokers, so that others get their queues at once. Ends after 8 s in any case. */
    private void end() throws InterruptedException {
        Thread bound = new Thread(() -> {
            try {
                Thread.sleep(LAST_WORDS_MS);
            } catch (InterruptedException e) {
                return;
            }
            Runtime.getRuntime().halt(4);
        }, "rmqkit-bound");
        bound.setDaemon(true);
        bound.start();
        for (Consumer consumer : consumers.values()) {
            consumer.close();
        }
        for (Producer producer : producers.values()) {
            producer.close();
        }
        output.finish();
        Runtime.getRuntime().halt(0); // threads that the client leaves behind would keep the program alive
    }
}
