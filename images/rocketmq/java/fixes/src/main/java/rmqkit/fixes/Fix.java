package rmqkit.fixes;

import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;

/** Marks the main class of a fix. The broker announces its name, and docs/fixes.md describes it. */
@Retention(RetentionPolicy.RUNTIME)
public @interface Fix {
}
