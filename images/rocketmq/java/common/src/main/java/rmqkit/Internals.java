package rmqkit;

import java.lang.reflect.Field;

/** Reaches private fields and methods of RocketMQ and DLedger. */
public final class Internals {
    private Internals() {
    }

    public static Field field(Class<?> owner, String name) throws NoSuchFieldException {
        Field field = owner.getDeclaredField(name);
        field.setAccessible(true);
        return field;
    }

    /** Reads a field that the class of the target declares. */
    public static Object get(Object target, String name) throws ReflectiveOperationException {
        return field(target.getClass(), name).get(target);
    }

    public static void set(Object target, String name, Object value) throws ReflectiveOperationException {
        field(target.getClass(), name).set(target, value);
    }
}
