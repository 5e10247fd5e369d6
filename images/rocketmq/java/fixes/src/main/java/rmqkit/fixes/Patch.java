package rmqkit.fixes;

import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;

/** Names the methods that get the advice of the annotated class. If one is missing, the build fails. */
@Retention(RetentionPolicy.RUNTIME)
public @interface Patch {
    String DLEDGER = "io.openmessaging.storage.dledger.";
    String ROCKETMQ = "org.apache.rocketmq.";

    String[] type();

    String[] method();

    /** Chooses among methods of the same name. */
    int arguments() default -1;

    /** The patches of one method need different numbers. The lowest enters first, exits last, and can skip the others. */
    int order() default 0;
}
