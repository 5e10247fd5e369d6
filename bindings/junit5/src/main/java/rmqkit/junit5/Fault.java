package rmqkit.junit5;

import com.grack.nanojson.JsonWriter;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.stream.Stream;

/**
 * An immutable description of a fault. {@link Faults} creates them.
 *
 * @param <F> the fault's own class, so that its fields can be set in any order
 */
public class Fault<F extends Fault<F>> implements Cloneable {
    private Map<String, Object> fields = new LinkedHashMap<>();

    /** Extend this class to give a fault of your own typed fields. */
    protected Fault(String kind) {
        fields.put("fault", kind);
    }

    /** Returns a copy in which a field has this value. The name is that of the HTTP API. */
    @SuppressWarnings("unchecked")
    public final F with(String name, Object value) {
        try {
            Fault<F> copy = (Fault<F>) clone();
            copy.fields = new LinkedHashMap<>(fields);
            copy.fields.put(name, value);
            return (F) copy;
        } catch (CloneNotSupportedException error) {
            throw new AssertionError(error);
        }
    }

    Object[] namesAndValues() {
        return fields.entrySet().stream().flatMap(field -> Stream.of(field.getKey(), field.getValue())).toArray();
    }

    /** Returns the JSON for {@code POST /faults}. */
    @Override
    public String toString() {
        return JsonWriter.string(fields);
    }
}
