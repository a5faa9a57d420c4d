package klamm;

import com.fasterxml.jackson.databind.JsonNode;
import java.io.PrintWriter;
import java.io.StringWriter;
import java.util.regex.Matcher;
import java.util.regex.Pattern;
import org.junit.platform.engine.FilterResult;
import org.junit.platform.engine.TestExecutionResult;
import org.junit.platform.engine.TestSource;
import org.junit.platform.engine.discovery.DiscoverySelectors;
import org.junit.platform.engine.support.descriptor.MethodSource;
import org.junit.platform.launcher.Launcher;
import org.junit.platform.launcher.PostDiscoveryFilter;
import org.junit.platform.launcher.TestExecutionListener;
import org.junit.platform.launcher.TestIdentifier;
import org.junit.platform.launcher.TestPlan;
import org.junit.platform.launcher.core.LauncherDiscoveryRequestBuilder;
import org.junit.platform.launcher.core.LauncherFactory;

/** Runs the test classes that the suite hands out, and tells it each result. */
public final class Runner implements TestExecutionListener {
    private static final Pattern INVOCATION = Pattern.compile("invocation:(#\\d+)");
    private static final String TEST_TIMEOUT = "180 s";

    public static void main(String[] arguments) {
        Launcher launcher = LauncherFactory.create();
        for (JsonNode name = Suite.call("next_class"); !name.isNull(); name = Suite.call("next_class")) {
            TestPlan plan = discover(launcher, name.asText());
            long methods = plan.countTestIdentifiers(test -> test.getSource().orElse(null) instanceof MethodSource);
            if (methods > 0) {
                Suite.call("class_began", name.asText(), methods);
                launcher.execute(plan, new Runner());
            }
        }
        Runtime.getRuntime().halt(0); // Tests that have failed leave threads behind.
    }

    private static TestPlan discover(Launcher launcher, String className) {
        PostDiscoveryFilter selected = test -> FilterResult.includedIf(
            !(test.getSource().orElse(null) instanceof MethodSource method)
                || Suite.call("is_selected", nameOf(method)).asBoolean());
        return launcher.discover(LauncherDiscoveryRequestBuilder.request()
            .selectors(DiscoverySelectors.selectClass(className))
            .filters(selected)
            .configurationParameter("junit.jupiter.extensions.autodetection.enabled", "true")
            .configurationParameter("junit.jupiter.execution.timeout.default", TEST_TIMEOUT)
            .build());
    }

    @Override
    public void executionStarted(TestIdentifier test) {
        if (test.isTest()) {
            Servers.forgetAll();
            Suite.call("test_began");
        }
    }

    @Override
    public void executionSkipped(TestIdentifier test, String reason) {
        Suite.call("test_ended", nameOf(test), "skipped", reason, "");
        endMethod(test);
    }

    @Override
    public void executionFinished(TestIdentifier test, TestExecutionResult result) {
        Thread.interrupted(); // A timeout may have left the flag set.
        Throwable error = result.getThrowable().orElse(null);
        if (test.isTest() || error != null) {
            String status = switch (result.getStatus()) {
                case SUCCESSFUL -> "passed";
                case ABORTED -> "skipped";
                case FAILED -> "failed";
            };
            StringBuilder messages = new StringBuilder();
            for (Throwable cause = error; cause != null; cause = cause.getCause()) {
                messages.append(cause.getClass().getSimpleName()).append(": ").append(cause.getMessage()).append(' ');
            }
            StringWriter trace = new StringWriter();
            if (error != null) {
                error.printStackTrace(new PrintWriter(trace));
            }
            Suite.call("test_ended", nameOf(test), status, messages.toString(), trace.toString());
        }
        endMethod(test);
    }

    private static void endMethod(TestIdentifier test) {
        if (!INVOCATION.matcher(test.getUniqueId()).find()) {
            Suite.call("method_ended");
        }
    }

    private static String nameOf(TestIdentifier test) {
        TestSource source = test.getSource().orElse(null);
        if (!(source instanceof MethodSource method)) {
            return test.getDisplayName();
        }
        Matcher invocation = INVOCATION.matcher(test.getUniqueId());
        return nameOf(method) + (invocation.find() ? invocation.group(1) : "");
    }

    private static String nameOf(MethodSource method) {
        return method.getJavaClass().getSimpleName() + "." + method.getMethodName();
    }
}
