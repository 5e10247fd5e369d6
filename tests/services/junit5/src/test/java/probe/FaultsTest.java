package probe;

import static org.assertj.core.api.Assertions.assertThat;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import java.lang.reflect.Method;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import rmqkit.junit5.Fault;
import rmqkit.junit5.Faults;
import rmqkit.junit5.Rmqkit;
import rmqkit.junit5.RmqkitTest;

@RmqkitTest
class FaultsTest {
    static final Map<Class<?>, Object> SAMPLES =
            Map.of(String.class, "x", int.class, 7, long.class, 7, double.class, 0.5, boolean.class, true);
    static final Map<Object, String> JSON_TYPES = Map.of("x", "string", 7, "integer", 0.5, "number", true, "boolean");

    @Test
    void faultsAndFieldsAreThoseOfTheApi(Rmqkit rmq) throws Exception {
        assertThat(fieldsOfBinding()).as("Faults.java").containsExactlyInAnyOrderElementsOf(fieldsOfApi(rmq));
    }

    @Test
    void aFaultCanBeSharedAndExtended() {
        var shared = Faults.flushTimeout().times(1).lost(true);
        assertThat(shared.times(2)).hasToString("{\"fault\":\"flush-timeout\",\"times\":2,\"lost\":true}");
        assertThat(shared).hasToString("{\"fault\":\"flush-timeout\",\"times\":1,\"lost\":true}");
        assertThat(Faults.named("own").with("a", 1).with("b", 2).toString()).isEqualTo("{\"fault\":\"own\",\"a\":1,\"b\":2}");
    }

    /** Calls each setter of each fault, and returns what it would send. */
    static List<String> fieldsOfBinding() throws Exception {
        List<String> fields = new ArrayList<>();
        for (Method factory : Faults.class.getDeclaredMethods()) {
            if (factory.getParameterCount() > 0) {
                continue;
            }
            for (Method setter : factory.getReturnType().getMethods()) {
                if (setter.getParameterCount() == 1 && Fault.class.isAssignableFrom(setter.getReturnType())) {
                    Object fault = setter.invoke(factory.invoke(null), SAMPLES.get(setter.getParameterTypes()[0]));
                    JsonObject sent = JsonParser.object().from(fault.toString());
                    String kind = (String) sent.remove("fault");
                    assertThat(factory.getName()).isEqualToIgnoringCase(kind.replace("-", ""));
                    sent.forEach((name, value) -> {
                        assertThat(setter.getName()).isEqualToIgnoringCase(name.replace("_", ""));
                        fields.add(kind + " " + name + " " + JSON_TYPES.get(value));
                    });
                }
            }
        }
        return fields;
    }

    static List<String> fieldsOfApi(Rmqkit rmq) {
        JsonObject components = (JsonObject) rmq.call("GET", "/openapi.json").get("components");
        JsonObject request = components.getObject("schemas").getObject("NewFault");
        List<String> fields = new ArrayList<>();
        for (Object item : request.getArray("anyOf")) {
            JsonObject schema = (JsonObject) item;
            JsonObject properties = schema.getObject("properties");
            boolean isMessageFault = properties.has("nth");
            if (!isMessageFault) {
                properties.putAll(request.getObject("properties"));
            }
            properties.remove("fault");
            for (String name : properties.keySet()) {
                JsonObject field = properties.getObject(name);
                JsonObject nonNull = field.has("anyOf") ? field.getArray("anyOf").getObject(0) : field;
                fields.add(schema.getString("title") + " " + name + " " + nonNull.getString("type"));
            }
        }
        return fields;
    }
}
