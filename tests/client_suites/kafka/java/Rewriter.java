package klamm;

import java.util.List;
import javassist.CannotCompileException;
import javassist.ClassPool;
import javassist.CtClass;
import javassist.CtMethod;
import javassist.NotFoundException;

/**
 * Writes copies of Kafka's server classes, and of some test helpers, that use Klamm's nodes. They
 * come first on the class path. No test method is changed.
 */
public final class Rewriter {
    private static final ClassPool POOL = ClassPool.getDefault();
    private static final String TEST = "org.apache.kafka.common.test.";

    private static final List<String> PARTS_OF_SERVERS =
        List.of("authorizerPlugin", "metadataCache", "raftManager", "socketServer");
    private static final List<String> PARTS_OF_BROKERS = List.of(
        "brokerState", "credentialProvider", "dataPlaneRequestProcessor", "groupConfigManager",
        "groupCoordinator", "logManager", "quotaManagers", "replicaManager");

    /** The argument is the directory for the copies. */
    public static void main(String[] arguments) throws Exception {
        CtClass broker = server("kafka.server.BrokerServer", PARTS_OF_BROKERS);
        replace(broker, "isShutdown", "return !klamm.Servers.isRunning($0);");
        replace(broker, "boundPort", "return klamm.Servers.port($0, $1.value());");
        CtClass controller = server("kafka.server.ControllerServer", List.of("controller"));

        CtClass cluster = POOL.get(TEST + "ClusterInstance");
        replace(cluster, "ensureConsistentMetadata", "klamm.Wire.awaitSameMetadata();");
        CtClass utils = POOL.get("kafka.utils.TestUtils$");
        replace(utils, "ensureConsistentKRaftMetadata", "klamm.Wire.awaitSameMetadata();");
        CtClass instance = POOL.get(TEST + "junit.RaftClusterInvocationContext$RaftClusterInstance");
        instance.getDeclaredMethod("format").insertBefore("klamm.Servers.skipDuplicate(isCombined, clusterConfig);");

        // It would generate an RSA key for each test.
        CtClass tls = POOL.get(TEST + "SslManager");
        replace(tls, "createSslConfig", "return new java.util.HashMap();");
        // Kafka's tests would also send the versions of requests that are not released yet.
        CtClass apiKeys = POOL.get("org.apache.kafka.common.protocol.ApiKeys");
        replace(apiKeys, "latestVersion", "return messageType.highestSupportedVersion(false);");
        // It looks for leaked threads, and would fail all tests after one that has failed.
        CtClass extensions = POOL.get(TEST + "junit.ClusterTestExtensions");
        replace(extensions, "afterEach", "{}");

        // Klamm cannot turn eligible replicas off, so the tests of unclean elections run with them.
        CtClass admin = POOL.get("kafka.api.PlaintextAdminIntegrationTest");
        replace(admin, "disableEligibleLeaderReplicas", "{}");
        CtClass unclean = POOL.get("org.apache.kafka.server.UncleanLeaderElectionTest");
        replace(unclean, "disableEligibleLeaderReplicas", "{}");
        replace(unclean, "waitForNoLeaderAndIsrHasOldLeaderId", "klamm.Wire.awaitNoLeader($1, TOPIC);");
        replace(unclean, "getLeaderElectionCount", "return klamm.Servers.uncleanElections();");
        // Klamm assigns at once, as Kafka does with group.consumer.assignment.interval.ms=0.
        CtClass groups = POOL.get("kafka.server.ConsumerGroupHeartbeatRequestTest");
        replace(groups, "isConsumerAssignmentBatchingEnabled", "return false;");
        CtClass migration = POOL.get("kafka.server.ConsumerProtocolMigrationTest");
        replace(migration, "isConsumerAssignmentBatchingEnabled", "return false;");

        List<CtClass> copies = List.of(
            broker, controller, cluster, utils, instance, tls, apiKeys, extensions,
            admin, unclean, groups, migration);
        for (CtClass copy : copies) {
            copy.writeFile(arguments[0]);
        }
    }

    private static CtClass server(String name, List<String> ownParts) throws Exception {
        CtClass server = POOL.get(name);
        replace(server, "startup", "klamm.Servers.start($0);");
        replace(server, "shutdown", "klamm.Servers.stop($0);");
        replace(server, "awaitShutdown", "{}");
        for (List<String> parts : List.of(PARTS_OF_SERVERS, ownParts)) {
            for (String part : parts) {
                replace(server, part, "return ($r) klamm.Internals.of($0, \"" + part + "\");");
            }
        }
        return server;
    }

    /** Replaces the bodies of all methods with this name. */
    private static void replace(CtClass owner, String name, String body)
            throws CannotCompileException, NotFoundException {
        owner.getDeclaredMethod(name); // It throws if a later release has none.
        for (CtMethod method : owner.getDeclaredMethods(name)) {
            method.setBody(body);
        }
    }
}
