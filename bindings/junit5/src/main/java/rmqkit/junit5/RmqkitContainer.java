package rmqkit.junit5;

import com.github.dockerjava.api.command.CreateContainerCmd;
import com.github.dockerjava.api.command.InspectContainerResponse;
import com.github.dockerjava.api.exception.NotFoundException;
import com.github.dockerjava.api.model.Ports;
import java.net.Inet4Address;
import java.net.InetAddress;
import java.net.URI;
import java.net.UnknownHostException;
import java.time.Duration;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.UUID;
import org.testcontainers.containers.GenericContainer;
import org.testcontainers.containers.wait.strategy.AbstractWaitStrategy;
import org.testcontainers.utility.DockerImageName;

/**
 * RocketMQ and rmqkit for Testcontainers. {@code withCommand} takes options of {@code rmqkit serve}.
 *
 * <p>Under {@code rmqkit run}, it starts no container, and stands for the sandbox of that run. Docker's settings then
 * have no effect, and methods such as {@code execInContainer} fail. See docs/testcontainers.md.
 */
public class RmqkitContainer extends GenericContainer<RmqkitContainer> {
    private static final int API_PORT = 8080;
    private static final int GRPC_PORT = 8081;
    private static final int NAMESRV_PORT = 9876;
    private static final int[] BROKER_PORTS = {10911, 10914, 10917};
    private static final String LOCAL_IMAGE = "rmqkit/serve";
    private static final String TOKEN = "RMQKIT_API_TOKEN";

    private final Optional<Rmqkit> sandbox = Rmqkit.fromEnvironment();
    private final List<String> topics = new ArrayList<>();
    private Rmqkit rmqkit;

    /** Uses the image rmqkit/serve that you have built. It is not published, so it is never pulled. */
    public RmqkitContainer() {
        this(DockerImageName.parse(LOCAL_IMAGE).withTag("latest"));
    }

    /** Uses another build of that image. It is pulled only if it has another name, for example in your registry. */
    public RmqkitContainer(DockerImageName image) {
        super(image);
        if (image.getUnversionedPart().equals(LOCAL_IMAGE)) {
            withImagePullPolicy(name -> {
                requireBuilt(name);
                return false;
            });
        }
        withExposedPorts(NAMESRV_PORT);
        withEnv(TOKEN, UUID.randomUUID().toString());
        withCreateContainerCmdModifier(this::publishOnLoopback);
        waitingFor(new ApiWaitStrategy());
        withStartupTimeout(Duration.ofMinutes(3));
    }

    /** Creates these topics at the start, also under {@code rmqkit run}. Each is {@code NAME[:TYPE]}. */
    public RmqkitContainer withTopics(String... names) {
        topics.addAll(Arrays.asList(names));
        return this;
    }

    /** Returns the NameServer address for clients. */
    public String getNamesrvAddr() {
        return rmqkit().namesrvAddr();
    }

    /** Returns the client of the HTTP API. A fault lasts until it is closed or the container stops. */
    public Rmqkit rmqkit() {
        if (rmqkit == null) {
            throw new IllegalStateException("the container is not running"
                    + "\nWhat to do: call start(), or use @Testcontainers and @Container");
        }
        return rmqkit;
    }

    @Override
    public void start() {
        if (sandbox.isPresent()) {
            rmqkit = sandbox.get();
        } else {
            super.start();
        }
        topics.forEach(rmqkit::createTopic);
    }

    /** Fails if a message fault was left open, and hit nothing. */
    @Override
    public void stop() {
        try {
            if (rmqkit != null && (sandbox.isPresent() || !rmqkit.open.isEmpty())) {
                rmqkit.endTest(true);
            }
        } finally {
            rmqkit = null;
            super.stop();
        }
    }

    @Override
    public boolean isRunning() {
        return sandbox.isPresent() ? rmqkit != null : super.isRunning();
    }

    @Override
    public String getHost() {
        return sandbox.isPresent() ? firstOf(sandbox.get().namesrvAddr()).getHost() : super.getHost();
    }

    @Override
    public Integer getMappedPort(int port) {
        if (!sandbox.isPresent()) {
            return super.getMappedPort(port);
        }
        if (port == NAMESRV_PORT) {
            return firstOf(getNamesrvAddr()).getPort();
        }
        if (port == GRPC_PORT && !rmqkit().grpcEndpoint().isEmpty()) {
            return firstOf(rmqkit().grpcEndpoint()).getPort();
        }
        throw new IllegalArgumentException("rmqkit run maps only port 9876, and 8081 with --proxy, but not " + port);
    }

    /** Not in the constructor, because a later {@code withExposedPorts} would drop these ports. */
    @Override
    protected void configure() {
        addExposedPorts(NAMESRV_PORT, API_PORT, GRPC_PORT);
        addExposedPorts(BROKER_PORTS);
    }

    /** Routes must name the mapped ports, which are known only now. */
    @Override
    protected void containerIsStarted(InspectContainerResponse container) {
        String host = dockerHost().getHostAddress();
        Map<String, Integer> ports = new HashMap<>();
        for (int port : getExposedPorts()) {
            ports.put(String.valueOf(port), getMappedPort(port));
        }
        rmqkit = newClient();
        rmqkit.call("POST", "/advertise", "host", host, "ports", ports);
    }

    private Rmqkit newClient() {
        String url = "http://" + dockerHost().getHostAddress() + ":" + getMappedPort(API_PORT);
        return new Rmqkit(url, getEnvMap().get(TOKEN));
    }

    private void requireBuilt(DockerImageName image) {
        String name = image.asCanonicalNameString();
        try {
            getDockerClient().inspectImageCmd(name).exec();
        } catch (NotFoundException error) {
            throw new IllegalStateException("the image " + name + " is not built, and rmqkit does not publish it"
                    + "\nWhat to do: in a clone of rmqkit, run docker build -f images/serve/Dockerfile -t " + name + " .");
        }
    }

    /** The brokers have no password. Only a remote engine has to publish them on its network. */
    private void publishOnLoopback(CreateContainerCmd command) {
        InetAddress host = dockerHost();
        if (host.isLoopbackAddress()) {
            command.getHostConfig().getPortBindings().getBindings().replaceAll((port, bindings) -> Arrays.stream(bindings)
                    .map(binding -> new Ports.Binding(host.getHostAddress(), binding.getHostPortSpec()))
                    .toArray(Ports.Binding[]::new));
        }
    }

    private InetAddress dockerHost() {
        try {
            return Arrays.stream(InetAddress.getAllByName(getHost()))
                    .filter(Inet4Address.class::isInstance)
                    .findFirst()
                    .orElseThrow(UnknownHostException::new);
        } catch (UnknownHostException error) {
            throw new IllegalStateException("the Docker host " + getHost() + " has no IPv4 address", error);
        }
    }

    private static URI firstOf(String addresses) {
        return URI.create("tcp://" + addresses.split(";")[0]);
    }

    /** Waits for the API, which opens last. Unlike {@code Wait.forHttp}, it gives up when the container ends. */
    private final class ApiWaitStrategy extends AbstractWaitStrategy {
        @Override
        protected void waitUntilReady() {
            Instant deadline = Instant.now().plus(startupTimeout);
            Rmqkit client = newClient();
            while (isRunning()) {
                try {
                    getRateLimiter().doWhenReady(client::namesrvAddr);
                    return;
                } catch (IllegalStateException error) {
                    if (Instant.now().isAfter(deadline) || Thread.currentThread().isInterrupted()) {
                        throw new IllegalStateException("rmqkit serve was not ready within "
                                + startupTimeout.getSeconds() + " s:\n" + getLogs(), error);
                    }
                }
            }
            throw new IllegalStateException("rmqkit serve ended before it was ready:\n" + getLogs());
        }
    }
}
