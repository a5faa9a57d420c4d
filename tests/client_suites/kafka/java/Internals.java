package klamm;

import java.io.File;
import java.util.Arrays;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.stream.Collectors;
import kafka.cluster.Partition;
import kafka.network.SocketServer;
import kafka.server.BrokerServer;
import kafka.server.KafkaApis;
import kafka.server.ReplicaManager;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AclBinding;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.internals.Plugin;
import org.apache.kafka.common.message.CreateAclsRequestData;
import org.apache.kafka.common.message.DeleteAclsRequestData;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.requests.CreateAclsRequest;
import org.apache.kafka.common.requests.CreateAclsResponse;
import org.apache.kafka.common.requests.DeleteAclsRequest;
import org.apache.kafka.common.requests.DeleteAclsResponse;
import org.apache.kafka.common.requests.DescribeAclsRequest;
import org.apache.kafka.common.requests.DescribeAclsResponse;
import org.apache.kafka.common.requests.ListOffsetsRequest;
import org.apache.kafka.controller.Controller;
import org.apache.kafka.controller.ResultOrError;
import org.apache.kafka.coordinator.group.GroupCoordinator;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.metadata.PartitionRegistration;
import org.apache.kafka.server.authorizer.AclCreateResult;
import org.apache.kafka.server.authorizer.AclDeleteResult;
import org.apache.kafka.server.authorizer.Authorizer;
import org.apache.kafka.storage.internals.log.LogManager;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import org.mockito.MockMakers;
import org.mockito.Mockito;
import org.mockito.invocation.InvocationOnMock;
import scala.Option;

/**
 * Stands in for the parts of a server that Kafka's test helpers use. What they return is asked of
 * Klamm. Any other method throws an exception whose message begins with "Java's internals".
 */
public final class Internals {
    private static final Object UNSUPPORTED = new Object();
    private static final short ACL_VERSION = 3;

    private Internals() {}

    private interface Methods {
        /** Returns the result of the method with this name, or UNSUPPORTED. */
        Object call(String name, InvocationOnMock call) throws Throwable;
    }

    static UnsupportedOperationException missing(String what) {
        return new UnsupportedOperationException("Java's internals: the test needs " + what);
    }

    private static <T> T standIn(Class<T> type, Methods methods) {
        return Mockito.mock(type, Mockito.withSettings().mockMaker(MockMakers.SUBCLASS).stubOnly().defaultAnswer(call -> {
            String name = call.getMethod().getName();
            Object result = name.equals("toString") ? type.getSimpleName() : methods.call(name, call);
            if (result == UNSUPPORTED) {
                throw missing(type.getSimpleName() + "." + name);
            }
            return result;
        }));
    }

    /** The result of the server's method with this name. */
    public static Object of(Object server, String part) {
        return switch (part) {
            case "authorizerPlugin" -> Option.apply(authorizerPlugin(server));
            case "brokerState" -> Servers.isRunning(server) ? BrokerState.RUNNING : BrokerState.NOT_RUNNING;
            case "controller" -> controller(server);
            case "dataPlaneRequestProcessor" -> apis(server);
            case "groupCoordinator" -> groupCoordinator();
            case "logManager" -> logManager((BrokerServer) server);
            case "metadataCache" -> metadataCache(server);
            case "replicaManager" -> replicaManager((BrokerServer) server);
            case "socketServer" -> socketServer(server);
            default -> throw missing(part);
        };
    }

    private static SocketServer socketServer(Object server) {
        return standIn(SocketServer.class, (name, call) ->
            name.equals("boundPort") ? Servers.port(server, call.<ListenerName>getArgument(0).value()) : UNSUPPORTED);
    }

    private static KRaftMetadataCache metadataCache(Object server) {
        return standIn(KRaftMetadataCache.class, (name, call) -> {
            boolean isInMetadataResponse = !name.matches("(?i).*config.*|features|metadataVersion|describe.*");
            return isInMetadataResponse ? call.getMethod().invoke(Wire.metadataCache(server), call.getRawArguments()) : UNSUPPORTED;
        });
    }

    private static KafkaApis apis(Object server) {
        return standIn(KafkaApis.class, (name, call) -> switch (name) {
            case "brokerId" -> Servers.config(server).nodeId();
            case "isConsumerGroupProtocolEnabled" -> true;
            case "metadataCache" -> metadataCache(server);
            default -> UNSUPPORTED;
        });
    }

    private static GroupCoordinator groupCoordinator() {
        // Helpers create __consumer_offsets themselves, with these configs.
        Map<String, String> configs = Map.of("cleanup.policy", "compact", "compression.type", "producer", "segment.bytes", "104857600");
        return standIn(GroupCoordinator.class, (name, call) -> name.equals("groupMetadataTopicConfigs") ? configs : UNSUPPORTED);
    }

    private static Controller controller(Object server) {
        return standIn(Controller.class, (name, call) -> switch (name) {
            case "isActive" -> true;
            case "waitForReadyBrokers" -> CompletableFuture.completedFuture(null); // Their starts have waited.
            case "findAllTopicIds" -> CompletableFuture.completedFuture(new HashMap<>(latestMetadata(server).topicNamesToIds()));
            case "findTopicIds" -> {
                KRaftMetadataCache cache = latestMetadata(server);
                yield CompletableFuture.completedFuture(call.<Collection<String>>getArgument(1).stream()
                    .collect(Collectors.toMap(topic -> topic, topic -> ResultOrError.of(cache.getTopicId(topic)))));
            }
            default -> UNSUPPORTED;
        });
    }

    private static KRaftMetadataCache latestMetadata(Object server) throws InterruptedException {
        Wire.awaitSameMetadata();
        return Wire.metadataCache(server);
    }

    // Replicas.

    private static LogManager logManager(BrokerServer broker) {
        return standIn(LogManager.class, (name, call) -> switch (name) {
            case "getLog" -> Optional.ofNullable(log(broker, call.getArgument(0)));
            case "liveLogDirs" -> List.of(logDirectory(broker));
            default -> UNSUPPORTED;
        });
    }

    private static File logDirectory(BrokerServer broker) {
        return new File(broker.config().logDirs().get(0)).getAbsoluteFile();
    }

    private static ReplicaManager replicaManager(BrokerServer broker) {
        return standIn(ReplicaManager.class, (name, call) -> switch (name) {
            case "logManager" -> logManager(broker);
            case "localLog", "getLog" -> Option.apply(log(broker, call.getArgument(0)));
            case "metadataCache" -> metadataCache(broker);
            case "onlinePartition" -> Option.apply(partition(broker, call.getArgument(0)));
            default -> UNSUPPORTED;
        });
    }

    /** Null unless the broker runs, and has a replica of the partition. */
    private static PartitionRegistration registration(BrokerServer broker, TopicPartition partition) {
        if (!Servers.isRunning(broker)) {
            return null;
        }
        var topic = Wire.metadataCache(broker).getImage().topics().getTopic(partition.topic());
        PartitionRegistration found = topic == null ? null : topic.partitions().get(partition.partition());
        boolean isHere = found != null && Arrays.stream(found.replicas).anyMatch(id -> id == broker.config().nodeId());
        return isHere ? found : null;
    }

    private static Partition partition(BrokerServer broker, TopicPartition partition) {
        PartitionRegistration found = registration(broker, partition);
        return found == null ? null : standIn(Partition.class, (name, call) -> switch (name) {
            case "getLeaderEpoch" -> found.leaderEpoch;
            case "leaderReplicaIdOpt" -> Option.apply(found.leader < 0 ? null : found.leader);
            case "leaderLogIfLocal" -> Option.apply(found.leader == broker.config().nodeId() ? log(broker, partition) : null);
            default -> UNSUPPORTED;
        });
    }

    private static UnifiedLog log(BrokerServer broker, TopicPartition partition) {
        return registration(broker, partition) == null ? null : standIn(UnifiedLog.class, (name, call) -> switch (name) {
            case "dir" -> new File(logDirectory(broker), partition.toString());
            case "logStartOffset" -> Wire.offset(broker, partition, ListOffsetsRequest.EARLIEST_TIMESTAMP);
            case "logEndOffset" -> Wire.offset(broker, partition, ListOffsetsRequest.LATEST_TIMESTAMP);
            default -> UNSUPPORTED;
        });
    }

    // ACLs.

    private static Plugin<Authorizer> authorizerPlugin(Object server) {
        String key = "authorizer.class.name";
        if (!Servers.config(server).originals().containsKey(key)) {
            return null;
        }
        Authorizer authorizer = standIn(Authorizer.class, (name, call) -> switch (name) {
            case "acls" -> describeAcls(Wire.brokerFor(server), call.getArgument(0));
            case "createAcls" -> createAcls(Wire.brokerFor(server), call.getArgument(1));
            case "deleteAcls" -> deleteAcls(Wire.brokerFor(server), call.getArgument(1));
            default -> UNSUPPORTED;
        });
        return Plugin.wrapInstance(authorizer, null, key);
    }

    private static List<AclBinding> describeAcls(BrokerServer broker, AclBindingFilter filter) {
        DescribeAclsResponse response = Wire.ask(broker, new DescribeAclsRequest.Builder(filter).build(ACL_VERSION));
        return DescribeAclsResponse.aclBindings(response.acls());
    }

    private static List<CompletableFuture<AclCreateResult>> createAcls(BrokerServer broker, List<AclBinding> acls) {
        if (acls.isEmpty()) {
            return List.of();
        }
        var data = new CreateAclsRequestData().setCreations(acls.stream().map(CreateAclsRequest::aclCreation).toList());
        CreateAclsResponse response = Wire.ask(broker, new CreateAclsRequest.Builder(data).build(ACL_VERSION));
        return response.results().stream()
            .map(row -> row.errorCode() == 0
                ? AclCreateResult.SUCCESS
                : new AclCreateResult(Errors.forCode(row.errorCode()).exception(row.errorMessage())))
            .map(CompletableFuture::completedFuture)
            .toList();
    }

    private static List<CompletableFuture<AclDeleteResult>> deleteAcls(BrokerServer broker, List<AclBindingFilter> filters) {
        if (filters.isEmpty()) {
            return List.of();
        }
        var data = new DeleteAclsRequestData().setFilters(filters.stream().map(DeleteAclsRequest::deleteAclsFilter).toList());
        DeleteAclsResponse response = Wire.ask(broker, new DeleteAclsRequest.Builder(data).build(ACL_VERSION));
        return response.filterResults().stream()
            .map(row -> row.errorCode() == 0
                ? new AclDeleteResult(List.of())
                : new AclDeleteResult(Errors.forCode(row.errorCode()).exception(row.errorMessage())))
            .map(CompletableFuture::completedFuture)
            .toList();
    }
}
