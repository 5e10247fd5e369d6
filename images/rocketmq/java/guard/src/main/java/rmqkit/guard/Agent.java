package rmqkit.guard;

import java.lang.instrument.ClassFileTransformer;
import java.lang.instrument.Instrumentation;
import java.security.ProtectionDomain;

/**
 * A Java agent for the servers of every RocketMQ version. It refuses dangerous changes of the configuration. With the
 * system property rmqkit.clientPorts, it also closes the connections that {@link Admission} does not admit.
 */
public final class Agent implements ClassFileTransformer {
    private static final int USAGE_ERROR = 64;

    private final boolean filters = System.getProperty("rmqkit.clientPorts") != null;

    public static void premain(String options, Instrumentation jvm) throws Exception {
        Agent agent = new Agent();
        jvm.addTransformer(agent, true);
        if (agent.filters) {
            Gate.open(
                System.getProperty("rmqkit.clientNetworks", ""),
                System.getProperty("rmqkit.clusterHosts", ""),
                System.getProperty("rmqkit.clientPorts"));
            // Another agent may have loaded this class already.
            jvm.retransformClasses(Class.forName(NetworkPatches.JDK_SERVER.replace('/', '.'), false, null));
        }
    }

    /** Ends the process if a patch fails. Java would ignore an exception, and run the server unprotected. */
    @Override
    public byte[] transform(ClassLoader loader, String name, Class<?> redefined, ProtectionDomain domain, byte[] original) {
        if (name == null) {
            return null;
        }
        try {
            if (name.equals(ConfigurationPatch.IN_VERSION_4) || name.equals(ConfigurationPatch.IN_VERSION_5)) {
                return ConfigurationPatch.apply(original);
            }
            if (!filters) {
                return null;
            }
            if (name.equals(NetworkPatches.JDK_SERVER)) {
                return NetworkPatches.ofJdkServer(original);
            }
            if (name.endsWith(NetworkPatches.NETTY_ACCEPTOR)) {
                return NetworkPatches.ofNettyAcceptor(name, original);
            }
            return name.equals(NetworkPatches.REMOTING_SERVER) ? NetworkPatches.ofRemotingServer(original) : null;
        } catch (RuntimeException | LinkageError e) {
            System.err.println("rmq: cannot protect " + name + ": " + e + "; use a release of RocketMQ, on Java 8 to 25");
            Runtime.getRuntime().halt(USAGE_ERROR);
            return null;
        }
    }
}
