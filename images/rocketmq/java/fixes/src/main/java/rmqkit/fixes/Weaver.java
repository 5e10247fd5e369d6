package rmqkit.fixes;

import static net.bytebuddy.matcher.ElementMatchers.any;
import static net.bytebuddy.matcher.ElementMatchers.fieldType;
import static net.bytebuddy.matcher.ElementMatchers.isBridge;
import static net.bytebuddy.matcher.ElementMatchers.isDeclaredBy;
import static net.bytebuddy.matcher.ElementMatchers.isMethod;
import static net.bytebuddy.matcher.ElementMatchers.isPublic;
import static net.bytebuddy.matcher.ElementMatchers.named;
import static net.bytebuddy.matcher.ElementMatchers.none;
import static net.bytebuddy.matcher.ElementMatchers.not;
import static net.bytebuddy.matcher.ElementMatchers.takesArguments;

import java.io.DataOutputStream;
import java.io.IOException;
import java.lang.annotation.Annotation;
import java.net.URISyntaxException;
import java.nio.file.FileSystem;
import java.nio.file.FileSystems;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Comparator;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.function.Predicate;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import net.bytebuddy.ByteBuddy;
import net.bytebuddy.asm.Advice;
import net.bytebuddy.asm.MemberSubstitution;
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
    private static final String PACKAGE = "rmqkit/fixes";

    private final ClassFileLocator classPath = ClassFileLocator.ForClassLoader.ofSystemLoader();
    private final TypePool types = TypePool.Default.WithLazyResolution.of(classPath);
    private final List<TypeDescription> ownTypes;

    /** Finds all classes of this package and of those below it. */
    public Weaver() throws IOException, URISyntaxException {
        Path source = Paths.get(Weaver.class.getProtectionDomain().getCodeSource().getLocation().toURI());
        try (FileSystem jar = Files.isDirectory(source) ? null : FileSystems.newFileSystem(source, (ClassLoader) null)) {
            ownTypes = typesIn(jar == null ? source : jar.getPath("/"));
        }
    }

    /** The argument is the folder that becomes the agent's jar. */
    public static void main(String[] args) throws IOException, URISyntaxException, ClassNotFoundException {
        Weaver weaver = new Weaver();
        weaver.lookUpHiddenMembers();
        Map<String, byte[]> patchedClasses = weaver.weave(patch -> true);
        try (DataOutputStream file = new DataOutputStream(Files.newOutputStream(Paths.get(args[0], Agent.PATCHED_CLASSES)))) {
            file.writeInt(patchedClasses.size());
            for (Map.Entry<String, byte[]> patched : patchedClasses.entrySet()) {
                file.writeUTF(patched.getKey());
                file.writeLong(Agent.checksumOf(patched.getKey()));
                file.writeInt(patched.getValue().length);
                file.write(patched.getValue());
            }
        }
        try (DataOutputStream file = new DataOutputStream(Files.newOutputStream(Paths.get(args[0], Agent.FIX_NAMES)))) {
            file.writeUTF(weaver.annotatedWith(Fix.class).map(TypeDescription::getSimpleName).sorted().collect(Collectors.joining(",")));
        }
    }

    private List<TypeDescription> typesIn(Path root) throws IOException {
        try (Stream<Path> files = Files.walk(root.resolve(PACKAGE))) {
            return files.map(file -> root.relativize(file).toString())
                .filter(path -> path.endsWith(".class"))
                .map(path -> path.substring(0, path.lastIndexOf('.')).replace(root.getFileSystem().getSeparator(), "."))
                .sorted()
                .map(name -> types.describe(name).resolve())
                .collect(Collectors.toList());
        }
    }

    private Stream<TypeDescription> annotatedWith(Class<? extends Annotation> annotation) {
        return ownTypes.stream().filter(type -> type.getDeclaredAnnotations().isAnnotationPresent(annotation));
    }

    private void lookUpHiddenMembers() throws ClassNotFoundException {
        for (TypeDescription type : ownTypes) {
            if (!type.getDeclaredFields().filter(fieldType(Hidden.class)).isEmpty()) {
                Class.forName(type.getName()); // initializes its constants
            }
        }
    }

    /** Applies the patches whose class names are wanted. Returns the changed classes by their internal names. */
    public Map<String, byte[]> weave(Predicate<String> isWanted) {
        Map<String, DynamicType.Builder<?>> targets = new TreeMap<>();
        Map<String, String> places = new HashMap<>();
        annotatedWith(Patch.class)
            .filter(advice -> isWanted.test(advice.getName()))
            .sorted(Comparator.comparingInt(advice -> patchOf(advice).order()))
            .forEachOrdered(advice -> apply(advice, targets, places));
        annotatedWith(Substitute.class).filter(own -> isWanted.test(own.getName())).forEachOrdered(own -> substitute(own, targets));
        Map<String, byte[]> patched = new TreeMap<>();
        targets.forEach((name, target) -> patched.put(name, target.make(types).getBytes()));
        return patched;
    }

    private DynamicType.Builder<?> builderOf(TypeDescription type, Map<String, DynamicType.Builder<?>> targets) {
        // By default, Byte Buddy would pass over the bodies of lambdas.
        return targets.computeIfAbsent(type.getInternalName(), name -> new ByteBuddy().ignore(none()).decorate(type, classPath));
    }

    private void substitute(TypeDescription own, Map<String, DynamicType.Builder<?>> targets) {
        Substitute substitute = own.getDeclaredAnnotations().ofType(Substitute.class).load();
        MemberSubstitution calls = MemberSubstitution.relaxed();
        for (MethodDescription method : own.getDeclaredMethods().filter(isMethod().and(isPublic()))) {
            calls = calls.method(isDeclaredBy(substitute.of()).and(named(method.getName()))).replaceWith(method);
        }
        for (String typeName : substitute.in()) {
            TypeDescription type = types.describe(typeName).resolve();
            targets.put(type.getInternalName(), builderOf(type, targets).visit(calls.on(any())));
        }
    }

    private static Patch patchOf(TypeDescription advice) {
        return advice.getDeclaredAnnotations().ofType(Patch.class).load();
    }

    /** {@code places} has the patch that has taken each order of each method. Earlier patches end up around later ones. */
    private void apply(TypeDescription advice, Map<String, DynamicType.Builder<?>> targets, Map<String, String> places) {
        Patch patch = patchOf(advice);
        for (String typeName : patch.type()) {
            TypeDescription type = types.describe(typeName).resolve();
            DynamicType.Builder<?> target = builderOf(type, targets);
            for (String name : patch.method()) {
                ElementMatcher<MethodDescription> arguments = patch.arguments() < 0 ? any() : takesArguments(patch.arguments());
                ElementMatcher<MethodDescription> wanted = named(name).and(arguments).and(not(isBridge()));
                List<? extends MethodDescription> methods = type.getDeclaredMethods().filter(wanted);
                if (methods.size() != 1) {
                    throw new IllegalStateException(advice.getName() + " needs exactly one method " + typeName + "." + name);
                }
                String rival = places.put(methods.get(0) + " " + patch.order(), advice.getName());
                if (rival != null) {
                    throw new IllegalStateException(rival + " and " + advice.getName() + " need different orders for " + name);
                }
                target = target.visit(Advice.to(advice, classPath).on(wanted));
            }
            targets.put(type.getInternalName(), target);
        }
    }
}
