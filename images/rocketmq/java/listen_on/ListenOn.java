import java.io.FileDescriptor;
import java.io.IOException;
import java.lang.invoke.MethodHandles;
import java.lang.invoke.MethodType;
import java.lang.reflect.Field;
import java.net.Inet4Address;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.util.Arrays;
import sun.misc.Unsafe;
import sun.net.NetHooks;

/**
 * Runs a program whose servers listen on one IPv4 address instead of all: {@code ListenOn ADDRESS CLASS ARGUMENT...}.
 *
 * <p>RocketMQ 4 has no setting for this, and the one of RocketMQ 5 does not reach the ports of DLedger, replication and
 * the proxy. So this class uses the hook that the JDK calls before it binds any TCP socket. It names no class of
 * RocketMQ, and works on Java 8 to 21. If anything fails, the program does not start.
 */
public final class ListenOn extends NetHooks.Provider {
    private final InetAddress address;
    /** The field of InetAddress that has its value. */
    private final Field holder;

    private ListenOn(InetAddress address) throws NoSuchFieldException {
        this.address = address;
        this.holder = accessible(InetAddress.class, "holder");
    }

    public static void main(String[] arguments) throws Throwable {
        ListenOn hook = new ListenOn(InetAddress.getByName(arguments[0]));
        // Netty's native transport does not call the hook. It gets this object, which the JDK shares, for "any address".
        hook.narrow(new InetSocketAddress(0).getAddress());

        // Reflection cannot set a static final field. Reading it first initializes its class.
        Field provider = accessible(NetHooks.class, "provider");
        provider.get(null);
        Unsafe unsafe = (Unsafe) accessible(Unsafe.class, "theUnsafe").get(null);
        unsafe.putObject(unsafe.staticFieldBase(provider), unsafe.staticFieldOffset(provider), hook);

        MethodHandles.publicLookup()
            .findStatic(Class.forName(arguments[1]), "main", MethodType.methodType(void.class, String[].class))
            .asFixedArity()
            .invokeWithArguments((Object) Arrays.copyOfRange(arguments, 2, arguments.length));
    }

    @Override
    public void implBeforeTcpBind(FileDescriptor socket, InetAddress requested, int port) throws IOException {
        narrow(requested);
    }

    @Override
    public void implBeforeTcpConnect(FileDescriptor socket, InetAddress remote, int port) {}

    /** Changes "any address" in place, because the hook cannot return another one. */
    private void narrow(InetAddress requested) throws IOException {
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

    private static Field accessible(Class<?> owner, String name) throws NoSuchFieldException {
        Field field = owner.getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }
}
