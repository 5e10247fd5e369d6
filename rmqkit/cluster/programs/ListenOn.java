import java.io.File;
import java.io.IOException;
import java.io.InputStream;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.lang.reflect.Field;
import java.lang.reflect.Method;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.Arrays;
import java.util.Scanner;

/**
 * Takes the place of images/rocketmq/ListenOn.java on Windows and macOS: {@code ListenOn ADDRESS CLASS ARGUMENT...}.
 *
 * <p>Java for Windows has no hook before a socket is bound. So this class changes the two values from which RocketMQ
 * takes "any address", and rmqkit checks the result. It also lets the supervisor end the JVM through standard input.
 */
public final class ListenOn {
    private static final String SERVER_CONFIG = "org.apache.rocketmq.remoting.netty.NettyServerConfig";

    public static void main(String[] arguments) throws Throwable {
        Thread watcher = new Thread(ListenOn::watchInput, "rmqkit-input");
        watcher.setDaemon(true);
        watcher.start();

        // The JDK shares one object for "any address".
        Field holder = InetAddress.class.getDeclaredField("holder");
        holder.setAccessible(true);
        holder.set(new InetSocketAddress(0).getAddress(), holder.get(InetAddress.getByName(arguments[0])));
        replaceDefaultBindAddress(arguments[0]);

        MethodHandles.publicLookup()
            .findStatic(Class.forName(arguments[1]), "main", MethodType.methodType(void.class, String[].class))
            .asFixedArity()
            .invokeWithArguments((Object) Arrays.copyOfRange(arguments, 2, arguments.length));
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
