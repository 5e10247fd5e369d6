import java.io.FileDescriptor;
import java.io.IOException;
import java.lang.reflect.Field;
import java.net.InetAddress;
import sun.misc.Unsafe;
import sun.net.NetHooks;

/**
 * Lets {@link ListenOn} see every TCP socket before it is bound. This file is compiled only on Linux: Java for Windows
 * lacks the superclass.
 */
final class BindHook extends NetHooks.Provider {
    private final ListenOn listenOn;

    private BindHook(ListenOn listenOn) {
        this.listenOn = listenOn;
    }

    static void install(ListenOn listenOn) throws ReflectiveOperationException {
        // Reflection cannot set a static final field. Reading it first initializes its class.
        Field provider = ListenOn.accessible(NetHooks.class, "provider");
        provider.get(null);
        Unsafe unsafe = (Unsafe) ListenOn.accessible(Unsafe.class, "theUnsafe").get(null);
        unsafe.putObject(unsafe.staticFieldBase(provider), unsafe.staticFieldOffset(provider), new BindHook(listenOn));
    }

    @Override
    public void implBeforeTcpBind(FileDescriptor socket, InetAddress requested, int port) throws IOException {
        listenOn.narrow(requested);
    }

    @Override
    public void implBeforeTcpConnect(FileDescriptor socket, InetAddress remote, int port) {}
}
