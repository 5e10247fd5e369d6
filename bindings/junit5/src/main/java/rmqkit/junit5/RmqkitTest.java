package rmqkit.junit5;

import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.junit.jupiter.api.extension.ExtendWith;
import org.junit.jupiter.api.parallel.ResourceLock;

/** Points the RocketMQ clients of a test class at rmqkit's cluster, and provides parameters of type {@link Rmqkit}. */
@Target(ElementType.TYPE)
@Retention(RetentionPolicy.RUNTIME)
@Inherited
@ExtendWith(RmqkitExtension.class)
@ResourceLock("rmqkit")
public @interface RmqkitTest {
    /** The topics to create before the tests and their Spring context start, each as {@code NAME[:TYPE]}. */
    String[] topics() default {};
}
