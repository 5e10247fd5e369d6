import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.net.Inet4Address;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.Arrays;
import java.util.Scanner;

/**
 * Runs a program whose servers listen on one IPv4 address instead of all: {@code ListenOn ADDRESS CLASS ARGUMENT...}.
 *
 * <p>RocketMQ 4 has no setting for this, and the one of RocketMQ 5 does not reach the ports of DLedger, replication and
 * the proxy. So on Linux, BindHook passes each address to this class before it is bound. It works on Java 8 to 25. If
 * anything fails, the program does not start.
 *
 * <p>On Windows and macOS, rmqkit sets {@code -Drmqkit.portable=true}. This class then changes RocketMQ's default address
 * instead, and rmqkit checks the result. It also lets the supervisor end the JVM through standard input.
 */
public final class ListenOn {
    private static final String SERVER_CONFIG = "org.apache.rocketmq.remoting.netty.NettyServerConfig";

    private final InetAddress address;
    /** The field of InetAddress that has its value. */
    private final Field holder;

    private ListenOn(InetAddress address) throws NoSuchFieldException {
        this.address = address;
        this.holder = accessible(InetAddress.class, "holder");
    }

    public static void main(String[] arguments) throws Throwable {
        ListenOn listenOn = new ListenOn(InetAddress.getByName(arguments[0]));
        // The JDK shares this object for "any address". Netty's native transport gets it too, and calls no hook.
        listenOn.narrow(new InetSocketAddress(0).getAddress());

        if (Boolean.getBoolean("rmqkit.portable")) {
            Thread watcher = new Thread(ListenOn::watchInput, "rmqkit-input");
            watcher.setDaemon(true);
            watcher.start();
            replaceDefaultBindAddress(arguments[0]);
        } else {
            // By name, so that this file compiles without that one.
            Class.forName("BindHook").getDeclaredMethod("install", ListenOn.class).invoke(null, listenOn);
        }

        MethodHandles.publicLookup()
            .findStatic(Class.forName(arguments[1]), "main", MethodType.methodType(void.class, String[].class))
            .asFixedArity()
            .invokeWithArguments((Object) Arrays.copyOfRange(arguments, 2, arguments.length));
    }

    /** Changes "any address" in place, because the hook cannot return another one. */
    void narrow(InetAddress requested) throws IOException {
        if (!requested.isAnyLocalAddress()) {
            return;
        }
        if (!(requested instanceof Inet4Address)) {
            throw new IOException("rmqkit does not let this process listen on all IPv6 addresses");
        }
        try {
            holder.set(requested, holder.get(address));
        } catch (IllegalAccessException error) {
            throw new IOException(error);
        }
    }

    static Field accessible(Class<?> owner, String name) throws NoSuchFieldException {
        Field field = owner.getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }

    /** In RocketMQ 5, DLedger and the proxy use this default, and no setting reaches them. */
    private static void replaceDefaultBindAddress(String address) throws Exception {
        ClassLoader loader = ListenOn.class.getClassLoader();
        String original;
        try (InputStream file = loader.getResourceAsStream(SERVER_CONFIG.replace('.', '/') + ".class")) {
            original = new Scanner(file, "ISO-8859-1").useDelimiter("\\A").next();
        }
        byte[] changed = original.replace(constant("0.0.0.0"), constant(address)).getBytes("ISO-8859-1");
        Method define =
            ClassLoader.class.getDeclaredMethod("defineClass", String.class, byte[].class, int.class, int.class);
        define.setAccessible(true);
        define.invoke(loader, SERVER_CONFIG, changed, 0, changed.length);
    }

    /** Returns a short text as a class file stores it (JVM specification, 4.4.7). */
    private static String constant(String text) {
        return "\1\0" + (char) text.length() + text;
    }

    /** A byte stands for SIGTERM, which Windows lacks. The end of the input means that the supervisor was killed. */
    private static void watchInput() {
        try {
            // On Windows, a blocked read can keep other threads from loading libraries. There, a job ends the JVM.
            while (File.separatorChar == '\\' && System.in.available() == 0) {
                Thread.sleep(50);
            }
            if (System.in.read() >= 0) {
                System.exit(143);
            }
        } catch (IOException | InterruptedException error) {
            error.printStackTrace();
        }
        Runtime.getRuntime().halt(137);
    }
}
