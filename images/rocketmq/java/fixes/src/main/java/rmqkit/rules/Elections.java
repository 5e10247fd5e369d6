package rmqkit.rules;

import java.util.Comparator;
import java.util.List;
import java.util.Map;
import java.util.stream.Collectors;

/** When a broker leads, steps down or hands over. */
public final class Elections {
    private Elections() {
    }

    /**
     * Returns the term in which a starting broker may have led already, or -1. It must not lead that term again. Its stored
     * vote says nothing about that, because the two others can elect it.
     */
    public static long usedTerm(long storedTerm, boolean isLogEmpty) {
        return isLogEmpty ? -1 : storedTerm;
    }

    /** For a leader whose heartbeat was refused. During a handover, the higher term is that of the successor. */
    public static boolean mustStepDown(long ownTerm, long followersTerm, boolean isHandingOver) {
        return followersTerm > ownTerm && !isHandingOver;
    }

    /** The argument has the last confirmed index of each follower that answers. The one that has most comes first. */
    public static List<String> successors(Map<String, Long> confirmed) {
        return confirmed.keySet().stream().sorted(Comparator.comparing(confirmed::get, Comparator.reverseOrder())).collect(Collectors.toList());
    }
}
