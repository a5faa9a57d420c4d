package klamm;

import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import kafka.server.BrokerServer;
import kafka.server.ControllerServer;
import kafka.server.KafkaConfig;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.opentest4j.TestAbortedException;

/** Starts and stops a node of Klamm for each {@code BrokerServer} and {@code ControllerServer}. */
public final class Servers {
    private static final long START_MS = 60_000;
    private static final long POLL_MS = 30;

    private static final Set<Object> RUNNING = ConcurrentHashMap.newKeySet();

    private Servers() {}

    /** Klamm's controllers and brokers run as separate nodes here, whichever a test asks for. */
    public static void skipDuplicate(boolean isCombined, ClusterConfig config) {
        if (isCombined && config.clusterTypes().contains(Type.KRAFT)) {
            throw new TestAbortedException("the same test runs with separate nodes");
        }
    }

    /** Returns when a broker is unfenced, as Kafka's does. */
    public static void start(Object server) throws InterruptedException {
        if (!RUNNING.add(server)) {
            return;
        }
        Map<String, String> properties = new HashMap<>();
        config(server).originals().forEach((key, value) -> properties.put(key, String.valueOf(value)));
        String jaasFile = System.getProperty("java.security.auth.login.config");
        Suite.call("start", identity(server), properties, jaasFile == null ? "" : jaasFile);
        if (server instanceof ControllerServer controller) {
            String listener = controller.config().controllerListenerNames().get(0);
            controller.socketServerFirstBoundPortFuture().complete(port(server, listener));
            return;
        }
        long deadlineMs = System.currentTimeMillis() + START_MS;
        while (!serves((BrokerServer) server)) {
            Suite.call("check");
            if (System.currentTimeMillis() > deadlineMs) {
                throw new IllegalStateException("broker " + config(server).nodeId() + " has not started in time");
            }
            Thread.sleep(POLL_MS);
        }
    }

    private static boolean serves(BrokerServer broker) {
        try {
            if (Wire.canAsk(broker)) {
                return Wire.metadata(broker).brokersById().containsKey(broker.config().nodeId());
            }
            new Socket("localhost", port(broker, broker.config().interBrokerListenerName().value())).close();
            return true;
        } catch (IOException | UncheckedIOException notYet) {
            return false;
        }
    }

    public static void stop(Object server) {
        if (RUNNING.remove(server)) {
            Suite.call("stop", identity(server));
        }
    }

    public static boolean isRunning(Object server) {
        return RUNNING.contains(server);
    }

    public static int port(Object server, String listener) {
        return Suite.call("port", identity(server), listener).asInt();
    }

    /** The sum of the controllers' metrics. */
    public static long uncleanElections() {
        return Suite.call("metric", "controller_unclean_elections_total").asLong();
    }

    /** The suite has killed the nodes of the last test. */
    static void forgetAll() {
        RUNNING.clear();
    }

    static List<BrokerServer> runningBrokers() {
        return RUNNING.stream().filter(BrokerServer.class::isInstance).map(BrokerServer.class::cast).toList();
    }

    static KafkaConfig config(Object server) {
        return server instanceof BrokerServer broker ? broker.config() : ((ControllerServer) server).config();
    }

    /** The fields of {@code Server} in nodes.py. */
    private static Map<String, Object> identity(Object server) {
        String clusterId = server instanceof BrokerServer broker ? broker.clusterId() : ((ControllerServer) server).clusterId();
        String role = server instanceof BrokerServer ? "broker" : "controller";
        return Map.of("cluster_id", clusterId, "role", role, "node_id", config(server).nodeId());
    }
}
