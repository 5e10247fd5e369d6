package rmqkit.fixes;

import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;

/** In the classes {@code in}, each public method of the annotated class is called in place of its namesake in {@code of}, whose receiver comes first. */
@Retention(RetentionPolicy.RUNTIME)
public @interface Substitute {
    Class<?> of();

    String[] in();
}
