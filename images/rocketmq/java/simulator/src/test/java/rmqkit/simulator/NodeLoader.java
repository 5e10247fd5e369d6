package rmqkit.simulator;

import java.io.IOException;
import java.io.InputStream;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Method;
import java.nio.file.Path;
import java.util.Map;
import java.util.regex.Pattern;
import net.bytebuddy.jar.asm.ClassReader;
import net.bytebuddy.jar.asm.ClassVisitor;
import net.bytebuddy.jar.asm.ClassWriter;
import net.bytebuddy.jar.asm.MethodVisitor;
import net.bytebuddy.jar.asm.Opcodes;
import net.bytebuddy.jar.asm.Type;
import net.bytebuddy.jar.asm.commons.ClassRemapper;
import net.bytebuddy.jar.asm.commons.SimpleRemapper;
import rmqkit.rules.Batch;

/** Gives one machine its own copy of DLedger with the fixes, in which {@link Calls} stands for the JDK, and no socket is opened. */
final class NodeLoader extends ClassLoader {
    private static final Pattern OWN = Pattern.compile(
        "io\\.openmessaging\\..*|org\\.apache\\.rocketmq\\.remoting\\.(netty\\..*|InvokeCallback)|rmqkit\\.(?!simulator\\.[A-Z]).*");
    /** They have no state, and the simulator uses them, too. */
    private static final Pattern SHARED = Pattern.compile(".*\\.dledger\\.((protocol|entry|exception)\\..*|utils\\.ResettableCountDownLatch.*)");
    private static final Map<String, String> SUBSTITUTES = Map.of(
        "org/apache/rocketmq/remoting/netty/NettyRemotingClient", "rmqkit/simulator/node/Client",
        "org/apache/rocketmq/remoting/netty/NettyRemotingServer", "rmqkit/simulator/node/Server");
    private static final String CALLS = Type.getInternalName(Calls.class);

    private final Map<String, byte[]> patched;

    /** {@code patched} comes from the Weaver. */
    NodeLoader(Map<String, byte[]> patched) {
        this.patched = patched;
    }

    Replica startNode(String id, Path store, int heartbeatMs) throws InvocationTargetException {
        try {
            return (Replica) loadClass("rmqkit.simulator.node.Node").getConstructors()[0].newInstance(id, store, heartbeatMs);
        } catch (ClassNotFoundException | InstantiationException | IllegalAccessException e) {
            throw new LinkageError("cannot load a node", e);
        }
    }

    @Override
    protected Class<?> loadClass(String name, boolean resolve) throws ClassNotFoundException {
        if (!OWN.matcher(name).matches() || SHARED.matcher(name).matches()) {
            return super.loadClass(name, resolve);
        }
        Class<?> loaded = findLoadedClass(name);
        if (loaded != null) {
            return loaded;
        }
        String path = name.replace('.', '/');
        try (InputStream original = getParent().getResourceAsStream(path + ".class")) {
            if (original == null) {
                throw new ClassNotFoundException(name);
            }
            ClassWriter writer = new ClassWriter(0);
            ClassReader reader = new ClassReader(patched.containsKey(path) ? patched.get(path) : original.readAllBytes());
            reader.accept(new Rewriter(new ClassRemapper(writer, new SimpleRemapper(Opcodes.ASM9, SUBSTITUTES))), 0);
            byte[] code = writer.toByteArray();
            return defineClass(name, code, 0, code.length);
        } catch (IOException e) {
            throw new ClassNotFoundException(name, e);
        }
    }

    private static final class Rewriter extends ClassVisitor {
        private boolean limitsBatches;

        Rewriter(ClassVisitor next) {
            super(Opcodes.ASM9, next);
        }

        @Override
        public void visit(int version, int access, String name, String signature, String parent, String[] interfaces) {
            limitsBatches = name.equals(Type.getInternalName(Batch.class));
            boolean isLoop = name.endsWith("/ShutdownAbleThread");
            super.visit(version, access, name, signature, parent, isLoop ? new String[] {Type.getInternalName(Worker.Loop.class)} : interfaces);
        }

        @Override
        public MethodVisitor visitMethod(int access, String caller, String type, String signature, String[] thrown) {
            return new MethodVisitor(api, super.visitMethod(access, caller, type, signature, thrown)) {
                @Override
                public void visitLdcInsn(Object constant) {
                    if (limitsBatches && constant.equals(Batch.MOST_BYTES)) {
                        super.visitMethodInsn(Opcodes.INVOKESTATIC, CALLS, "batchBytes", "()I", false);
                    } else {
                        super.visitLdcInsn(constant);
                    }
                }

                @Override
                public void visitInsn(int opcode) {
                    if (opcode == Opcodes.MONITORENTER) {
                        super.visitMethodInsn(Opcodes.INVOKESTATIC, CALLS, "beforeLock", "()V", false);
                    }
                    super.visitInsn(opcode);
                }

                @Override
                public void visitMethodInsn(int opcode, String owner, String name, String descriptor, boolean isInterface) {
                    String replacement = replacementOf(opcode == Opcodes.INVOKESTATIC, owner, name, descriptor);
                    if (replacement == null) {
                        super.visitMethodInsn(opcode, owner, name, descriptor, isInterface);
                    } else {
                        super.visitMethodInsn(Opcodes.INVOKESTATIC, CALLS, name, replacement, false);
                    }
                }
            };
        }
    }

    /** Returns the descriptor of the method in {@link Calls}, or null. A call can name a subclass of the method's owner. */
    private static String replacementOf(boolean isStatic, String owner, String name, String descriptor) {
        for (Method method : Calls.class.getDeclaredMethods()) {
            Calls.Of of = method.getAnnotation(Calls.Of.class);
            if (of == null || !method.getName().equals(name)) {
                continue;
            }
            String wanted = isStatic ? descriptor : "(" + Type.getDescriptor(of.value()) + descriptor.substring(1);
            if (Type.getMethodDescriptor(method).equals(wanted) && of.value().isAssignableFrom(original(owner))) {
                return wanted;
            }
        }
        return null;
    }

    private static Class<?> original(String internalName) {
        try {
            return Class.forName(internalName.replace('/', '.'), false, NodeLoader.class.getClassLoader());
        } catch (ClassNotFoundException e) {
            throw new LinkageError(internalName, e);
        }
    }
}
