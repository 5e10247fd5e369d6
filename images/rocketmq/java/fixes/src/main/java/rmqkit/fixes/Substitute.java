package rmqkit.fixes;

import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;

/** In the classes {@code in}, each public method of the annotated class is called in place of its static namesake in {@code of}. */
@Retention(RetentionPolicy.RUNTIME)
public @interface Substitute {
    Class<?> of();

    String[] in();
}
