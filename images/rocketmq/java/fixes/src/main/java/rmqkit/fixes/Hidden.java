package rmqkit.fixes;

import java.lang.reflect.AccessibleObject;
import java.lang.reflect.Field;
import java.lang.reflect.InvocationTargetException;
import java.lang.reflect.Member;
import java.lang.reflect.Method;
import java.util.Arrays;
import java.util.List;
import java.util.stream.Collectors;

/**
 * A private field or method of RocketMQ or DLedger. Keep it in a constant: the {@link Weaver} then looks it up in the build,
 * which fails if it is missing.
 */
public final class Hidden {
    private final Member member;

    private Hidden(Member member) {
        this.member = member;
    }

    public static Hidden field(String type, String name) {
        return only(load(type).getDeclaredFields(), type, name);
    }

    public static Hidden method(String type, String name) {
        return only(load(type).getDeclaredMethods(), type, name);
    }

    private static Class<?> load(String type) {
        try {
            return Class.forName(type, false, Hidden.class.getClassLoader());
        } catch (ClassNotFoundException e) {
            throw new IllegalStateException("the fixes need the class " + type, e);
        }
    }

    private static <M extends AccessibleObject & Member> Hidden only(M[] members, String type, String name) {
        List<M> found = Arrays.stream(members).filter(member -> member.getName().equals(name)).collect(Collectors.toList());
        if (found.size() != 1) {
            throw new IllegalStateException("the fixes need exactly one member " + type + "." + name);
        }
        found.get(0).setAccessible(true);
        return new Hidden(found.get(0));
    }

    public Object get(Object owner) {
        try {
            return ((Field) member).get(owner);
        } catch (IllegalAccessException e) {
            throw new IllegalStateException(e);
        }
    }

    public void set(Object owner, Object value) {
        try {
            ((Field) member).set(owner, value);
        } catch (IllegalAccessException e) {
            throw new IllegalStateException(e);
        }
    }

    public void call(Object owner, Object... arguments) {
        try {
            ((Method) member).invoke(owner, arguments);
        } catch (IllegalAccessException | InvocationTargetException e) {
            throw new IllegalStateException(member.getName() + " failed", e);
        }
    }
}
