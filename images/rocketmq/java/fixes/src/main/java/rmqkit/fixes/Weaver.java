package rmqkit.fixes;

import static net.bytebuddy.matcher.ElementMatchers.named;
import static net.bytebuddy.matcher.ElementMatchers.takesArguments;

import java.io.DataOutputStream;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import java.util.Map;
import java.util.TreeMap;
import net.bytebuddy.ByteBuddy;
import net.bytebuddy.asm.Advice;
import net.bytebuddy.description.annotation.AnnotationDescription;
import net.bytebuddy.description.method.MethodDescription;
import net.bytebuddy.description.type.TypeDescription;
import net.bytebuddy.dynamic.ClassFileLocator;
import net.bytebuddy.dynamic.DynamicType;
import net.bytebuddy.matcher.ElementMatcher;
import net.bytebuddy.pool.TypePool;

/**
 * Copies the code of each {@link Patch} into RocketMQ's classes, and stores those for the {@link Agent}. It runs in the build,
 * because it would add more than a second to each start.
 */
public final class Weaver {
    /** The classes with patches that are not fixes themselves. */
    private static final String[] PARTS = {
        "Broker", "Expiry", "Handoffs", "MappedWrites", "MetadataRequests", "PartialBatch", "Polling", "StockCopy",
    };

    private final ClassFileLocator classPath = ClassFileLocator.ForClassLoader.ofSystemLoader();
    private final TypePool types = TypePool.Default.WithLazyResolution.of(classPath);
    private final Map<String, DynamicType.Builder<?>> targets = new TreeMap<>();

    private Weaver() {
    }

    /** The argument is the folder with the classes of the fixes. */
    public static void main(String[] args) throws IOException {
        Weaver weaver = new Weaver();
        for (String part : PARTS) {
            weaver.addPatchesOf(part);
        }
        for (String fix : Agent.FIXES) {
            weaver.addPatchesOf(fix);
        }
        try (DataOutputStream file = new DataOutputStream(Files.newOutputStream(Paths.get(args[0], Agent.PATCHED_CLASSES)))) {
            weaver.write(file);
        }
    }

    private void addPatchesOf(String fix) {
        for (TypeDescription advice : types.describe("rmqkit.fixes." + fix).resolve().getDeclaredTypes()) {
            AnnotationDescription patch = advice.getDeclaredAnnotations().ofType(Patch.class);
            int arguments = patch.getValue("arguments").resolve(Integer.class);
            for (String typeName : patch.getValue("type").resolve(String[].class)) {
                TypeDescription type = types.describe(typeName).resolve();
                DynamicType.Builder<?> target =
                    targets.computeIfAbsent(type.getInternalName(), name -> new ByteBuddy().decorate(type, classPath));
                for (String method : patch.getValue("method").resolve(String[].class)) {
                    ElementMatcher<MethodDescription> wanted = arguments < 0 ? named(method) : named(method).and(takesArguments(arguments));
                    if (type.getDeclaredMethods().filter(wanted).size() != 1) {
                        throw new IllegalStateException(fix + " needs exactly one method " + type.getName() + "." + method);
                    }
                    target = target.visit(Advice.to(advice, classPath).on(wanted));
                }
                targets.put(type.getInternalName(), target);
            }
        }
    }

    private void write(DataOutputStream file) throws IOException {
        file.writeInt(targets.size());
        for (Map.Entry<String, DynamicType.Builder<?>> target : targets.entrySet()) {
            byte[] patched = target.getValue().make(types).getBytes();
            file.writeUTF(target.getKey());
            file.writeLong(Agent.checksumOf(target.getKey()));
            file.writeInt(patched.length);
            file.write(patched);
        }
    }
}
