package shop;

import java.util.Arrays;
import java.util.List;
import java.util.Locale;

/** The mistakes that the variable MISTAKE can plant, as in {@code MISTAKE=no-retry,not-idempotent}. */
enum Mistake {
    NO_RETRY, IGNORE_STATUS, NOT_IDEMPOTENT, WRONG_CHECK_BACK, SHARED_GROUP;

    private static final List<Mistake> PLANTED = Arrays.stream(System.getenv().getOrDefault("MISTAKE", "").split(","))
            .filter(name -> !name.isEmpty())
            .map(name -> valueOf(name.toUpperCase(Locale.ROOT).replace('-', '_')))
            .toList();

    boolean isPlanted() {
        return PLANTED.contains(this);
    }
}
