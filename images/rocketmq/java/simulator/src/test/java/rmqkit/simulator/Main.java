package rmqkit.simulator;

import java.nio.file.Path;
import java.nio.file.Paths;
import java.util.Collections;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import rmqkit.fixes.Weaver;

/** Searches seeds for a violation, or replays one. scripts/simulate has the usage. */
public final class Main {
    private static final String RAFT = "rmqkit.fixes.raft.";
    private static final int VIOLATION = 1;
    private static final int USAGE_ERROR = 2;
    private static final int BROKEN = 3;

    private final Map<String, String> options = new HashMap<>(Map.of("--first", "1", "--seconds", "60", "--without", "", "--stop-after", "1"));

    public static void main(String[] args) {
        try {
            System.exit(new Main().run(args));
        } catch (Exception e) {
            e.printStackTrace();
            System.exit(BROKEN);
        }
    }

    private int run(String[] args) throws Exception {
        for (int at = 0; at < args.length; at += 2) {
            boolean isKnown = options.containsKey(args[at]) || List.of("--replay", "--frames", "--seeds").contains(args[at]);
            if (!isKnown || at + 1 == args.length || !(args[at].equals("--without") || args[at + 1].matches("[0-9]{1,15}"))) {
                return refuse(args[at] + " is unknown, or lacks its value");
            }
            options.put(args[at], args[at + 1]);
        }
        Set<String> unmatched = new HashSet<>(options.get("--without").isEmpty() ? List.of() : List.of(options.get("--without").split(",", -1)));
        Set<String> off = Set.copyOf(unmatched);
        Map<String, byte[]> patched = new Weaver().weave(patch -> {
            String name = patch.replace(RAFT, "").replace('$', '.');
            List<String> names = List.of(name, name.substring(0, name.indexOf('.')));
            unmatched.removeAll(names);
            return patch.startsWith(RAFT) && Collections.disjoint(off, names);
        });
        if (!unmatched.isEmpty()) {
            return refuse("the package raft has no fix or patch " + unmatched);
        }
        List<NodeLoader> loaders = Stream.generate(() -> new NodeLoader(patched)).limit(Run.REPLICAS).toList();
        Path folder = Paths.get(System.getProperty("java.io.tmpdir"));
        if (options.containsKey("--frames")) {
            return search(loaders, folder, number("--frames"), 1, Trace.Detail.FRAMES);
        }
        if (options.containsKey("--replay")) {
            return search(loaders, folder, number("--replay"), 1, Trace.Detail.STEPS);
        }
        return search(loaders, folder, number("--first"), options.containsKey("--seeds") ? number("--seeds") : Long.MAX_VALUE, Trace.Detail.NONE);
    }

    private long number(String option) {
        return Long.parseLong(options.get(option));
    }

    private static int refuse(String problem) {
        System.err.println("scripts/simulate: " + problem + "; see scripts/simulate --help");
        return USAGE_ERROR;
    }

    private int search(List<NodeLoader> loaders, Path folder, long first, long most, Trace.Detail detail) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.SECONDS.toNanos(number("--seconds"));
        long seeds = 0;
        long violations = 0;
        long elections = 0;
        long acknowledged = 0;
        long simulated = 0;
        Run run;
        do {
            long seed = first + seeds++;
            run = new Run(seed, loaders, folder, detail);
            try {
                run.simulate();
            } catch (ExecutionException | RuntimeException e) {
                throw new IllegalStateException("the simulator failed at the seed " + seed, e);
            }
            elections += run.checks.elections;
            acknowledged += run.checks.acknowledged;
            simulated += run.scheduler.now();
            if (run.violation != null) {
                violations++;
                System.out.println("seed " + seed + ": " + run.violation.kind() + ": " + run.violation.text());
            }
        } while (seeds < most && violations < number("--stop-after") && System.nanoTime() - deadline < 0);
        System.out.printf(Locale.ROOT, "seeds=%d violations=%d elections=%d acknowledged=%d simulated_s=%d last_trace=%08x%n",
            seeds, violations, elections, acknowledged, simulated / Scheduler.SECOND, run.trace.checksum());
        return violations == 0 ? 0 : VIOLATION;
    }
}
