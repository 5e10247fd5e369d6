package rmqkit.junit5;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.grack.nanojson.JsonObject;
import com.grack.nanojson.JsonParser;
import com.grack.nanojson.JsonParserException;
import java.io.BufferedReader;
import java.io.File;
import java.io.IOException;
import java.io.InputStreamReader;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.condition.OS;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.ConditionEvaluationResult;
import org.junit.jupiter.api.extension.ExecutionCondition;
import org.junit.jupiter.api.extension.ExtensionContext;
import org.junit.jupiter.api.extension.ParameterContext;
import org.junit.jupiter.api.extension.ParameterResolver;
import org.junit.platform.commons.support.AnnotationSupport;

/** The extension behind {@link RmqkitTest}. */
final class RmqkitExtension implements ExecutionCondition, ParameterResolver, AfterEachCallback {
    /** Never stopped from here: it ends when the JVM's exit closes its input, after Spring has stopped its clients. */
    private static Process server;
    private static Rmqkit rmqkit;
    private static IllegalStateException failure;

    /** Not beforeAll: with one test instance per class, or an earlier extension, Spring may start before that. */
    @Override
    public ConditionEvaluationResult evaluateExecutionCondition(ExtensionContext context) {
        AnnotationSupport.findAnnotation(context.getElement(), RmqkitTest.class)
                .ifPresent(test -> Arrays.stream(test.topics()).forEach(connect(context)::createTopic));
        return ConditionEvaluationResult.enabled("rmqkit is ready");
    }

    @Override
    public boolean supportsParameter(ParameterContext parameter, ExtensionContext context) {
        return parameter.getParameter().getType() == Rmqkit.class;
    }

    @Override
    public Object resolveParameter(ParameterContext parameter, ExtensionContext context) {
        return connect(context);
    }

    @Override
    public void afterEach(ExtensionContext context) {
        connect(context).endTest(!context.getExecutionException().isPresent());
    }

    private static synchronized Rmqkit connect(ExtensionContext context) {
        if (rmqkit == null && failure == null) {
            try {
                rmqkit = Rmqkit.fromEnvironment().orElseGet(() -> serve(context));
                System.getProperties().putAll((Map<?, ?>) rmqkit.call("GET", "/addresses").get("java_properties"));
            } catch (IllegalStateException error) {
                failure = error;
            }
        }
        if (failure != null) {
            throw failure;
        }
        return rmqkit;
    }

    /** Lets a team share the setting .venv/bin/rmqkit, although that file has another name on Windows. */
    private static String onThisSystem(String executable) {
        File onWindows = new File(executable.replaceFirst("/bin/rmqkit$", "/Scripts/rmqkit.exe"));
        return OS.WINDOWS.isCurrentOs() && onWindows.isFile() ? onWindows.getAbsolutePath() : executable;
    }

    private static Rmqkit serve(ExtensionContext context) {
        String executable = onThisSystem(context.getConfigurationParameter("rmqkit.executable").orElse("rmqkit"));
        List<String> command = new ArrayList<>(Arrays.asList(executable, "serve", "--until-stdin-closes"));
        command.addAll(Arrays.asList(context.getConfigurationParameter("rmqkit.options").orElse("").split("\\s+")));
        command.removeIf(String::isEmpty);
        try {
            ProcessBuilder builder = new ProcessBuilder(command).redirectErrorStream(true);
            builder.environment().put("PYTHONIOENCODING", "utf-8"); // on Windows, the default is the ANSI code page
            server = builder.start();
            BufferedReader output = new BufferedReader(new InputStreamReader(server.getInputStream(), UTF_8));
            StringBuilder printed = new StringBuilder();
            for (String line = output.readLine(); line != null; line = output.readLine()) {
                if (line.startsWith("{\"url\"")) {
                    Thread copier = new Thread(() -> output.lines().forEach(System.err::println), "rmqkit-output");
                    copier.setDaemon(true);
                    copier.start();
                    JsonObject api = JsonParser.object().from(line);
                    return new Rmqkit(api.getString("url"), api.getString("token"));
                }
                System.err.println(line);
                printed.append('\n').append(line);
            }
            throw new IllegalStateException(String.join(" ", command) + " ended before it was ready:" + printed);
        } catch (IOException | JsonParserException error) {
            throw new IllegalStateException(error.getMessage()
                    + "\nWhat to do: put rmqkit on the PATH, or set rmqkit.executable in junit-platform.properties", error);
        }
    }
}
