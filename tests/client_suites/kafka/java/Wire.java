package klamm;

import java.io.DataInputStream;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.nio.ByteBuffer;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.stream.Collectors;
import kafka.server.BrokerServer;
import org.apache.kafka.common.DirectoryId;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.message.ListOffsetsRequestData;
import org.apache.kafka.common.message.SaslHandshakeRequestData;
import org.apache.kafka.common.metadata.FeatureLevelRecord;
import org.apache.kafka.common.metadata.PartitionRecord;
import org.apache.kafka.common.metadata.RegisterBrokerRecord;
import org.apache.kafka.common.metadata.TopicRecord;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.protocol.MessageUtil;
import org.apache.kafka.common.requests.AbstractRequest;
import org.apache.kafka.common.requests.AbstractResponse;
import org.apache.kafka.common.requests.ListOffsetsRequest;
import org.apache.kafka.common.requests.ListOffsetsResponse;
import org.apache.kafka.common.requests.MetadataRequest;
import org.apache.kafka.common.requests.MetadataResponse;
import org.apache.kafka.common.requests.RequestHeader;
import org.apache.kafka.common.requests.SaslHandshakeRequest;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.test.JaasUtils;
import org.apache.kafka.image.MetadataDelta;
import org.apache.kafka.image.MetadataImage;
import org.apache.kafka.image.MetadataProvenance;
import org.apache.kafka.metadata.KRaftMetadataCache;
import org.apache.kafka.metadata.MetadataCache;
import org.apache.kafka.server.common.KRaftVersion;
import org.apache.kafka.server.common.MetadataVersion;
import org.apache.kafka.test.TestUtils;

/** Asks Klamm's brokers, by Kafka's protocol, for what tests read from the objects of Kafka's. */
public final class Wire {
    private static final int TIMEOUT_MS = 30_000;
    private static final long POLL_MS = 40;
    private static final int POLLS_MAX = 100;

    private Wire() {}

    static boolean canAsk(BrokerServer broker) {
        return broker.config().interBrokerSecurityProtocol() == SecurityProtocol.PLAINTEXT || hasSasl(broker);
    }

    private static boolean hasSasl(BrokerServer broker) {
        return broker.config().interBrokerSecurityProtocol() == SecurityProtocol.SASL_PLAINTEXT;
    }

    /** The server itself if it is a broker that runs; otherwise any such broker. */
    static BrokerServer brokerFor(Object server) {
        return server instanceof BrokerServer broker && Servers.isRunning(broker) ? broker : Servers.runningBrokers().get(0);
    }

    /** Sends a request to the listener of other brokers, on which no ACL stands in the way. */
    static <T extends AbstractResponse> T ask(BrokerServer broker, AbstractRequest request) {
        if (!canAsk(broker)) {
            throw Internals.missing("a listener without TLS");
        }
        int port = Servers.port(broker, broker.config().interBrokerListenerName().value());
        try (Socket socket = new Socket("localhost", port)) {
            socket.setSoTimeout(TIMEOUT_MS);
            if (hasSasl(broker)) {
                ask(socket, new SaslHandshakeRequest(new SaslHandshakeRequestData().setMechanism("PLAIN"), (short) 0));
                String login = "\0" + JaasUtils.KAFKA_PLAIN_ADMIN + "\0" + JaasUtils.KAFKA_PLAIN_ADMIN_PASSWORD;
                exchange(socket, ByteBuffer.wrap(login.getBytes()));
            }
            return ask(socket, request);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
    }

    @SuppressWarnings("unchecked")
    private static <T extends AbstractResponse> T ask(Socket socket, AbstractRequest request) throws IOException {
        RequestHeader header = new RequestHeader(request.apiKey(), request.version(), "internals", 1);
        return (T) AbstractResponse.parseResponse(exchange(socket, request.serializeWithHeader(header)), header);
    }

    private static ByteBuffer exchange(Socket socket, ByteBuffer message) throws IOException {
        ByteBuffer frame = ByteBuffer.allocate(Integer.BYTES + message.remaining());
        socket.getOutputStream().write(frame.putInt(message.remaining()).put(message).array());
        DataInputStream input = new DataInputStream(socket.getInputStream());
        return ByteBuffer.wrap(input.readNBytes(input.readInt()));
    }

    static MetadataResponse metadata(BrokerServer broker) {
        return ask(broker, MetadataRequest.Builder.allTopics().build((short) 12));
    }

    /** Waits until all brokers have the same topics, as far as Metadata shows. */
    public static void awaitSameMetadata() throws InterruptedException {
        for (int poll = 0; poll < POLLS_MAX; poll++) {
            Thread.sleep(POLL_MS);
            if (Servers.runningBrokers().stream().filter(Wire::canAsk).map(Wire::topics).distinct().count() <= 1) {
                return;
            }
        }
    }

    /** Waits until partition 0 has no leader. Its last one is eligible then, and not in the ISR. */
    public static void awaitNoLeader(MetadataCache cache, String topic) throws InterruptedException {
        TestUtils.waitForCondition(
            () -> cache.getLeaderAndIsr(topic, 0).filter(state -> state.leader() < 0).isPresent(),
            topic + " still has a leader");
    }

    private static Set<String> topics(BrokerServer broker) {
        return metadata(broker).data().topics().stream().map(Object::toString).collect(Collectors.toSet());
    }

    /** Kafka's own cache, filled with the brokers and partitions that this server knows now. */
    static KRaftMetadataCache metadataCache(Object server) {
        MetadataResponse response = metadata(brokerFor(server));
        MetadataDelta delta = new MetadataDelta.Builder().setImage(MetadataImage.EMPTY).build();
        delta.replay(new FeatureLevelRecord()
            .setName(MetadataVersion.FEATURE_NAME)
            .setFeatureLevel(MetadataVersion.LATEST_PRODUCTION.featureLevel()));
        for (Node node : response.brokers()) {
            delta.replay(registration(node));
        }
        for (var topic : response.data().topics()) {
            delta.replay(new TopicRecord().setName(topic.name()).setTopicId(topic.topicId()));
            for (var partition : topic.partitions()) {
                delta.replay(new PartitionRecord()
                    .setTopicId(topic.topicId())
                    .setPartitionId(partition.partitionIndex())
                    .setLeader(partition.leaderId())
                    .setLeaderEpoch(partition.leaderEpoch())
                    .setReplicas(partition.replicaNodes())
                    .setIsr(partition.isrNodes())
                    .setDirectories(Collections.nCopies(partition.replicaNodes().size(), DirectoryId.MIGRATING)));
            }
        }
        KRaftMetadataCache cache = new KRaftMetadataCache(0, () -> KRaftVersion.KRAFT_VERSION_0);
        cache.setImage(delta.apply(MetadataProvenance.EMPTY));
        return cache;
    }

    private static RegisterBrokerRecord registration(Node node) {
        RegisterBrokerRecord record = new RegisterBrokerRecord().setBrokerId(node.id()).setFenced(false).setRack(node.rack());
        for (BrokerServer broker : Servers.runningBrokers()) {
            if (broker.config().nodeId() == node.id()) {
                broker.config().dataPlaneListeners().foreach(endpoint -> record.endPoints().add(
                    new RegisterBrokerRecord.BrokerEndpoint()
                        .setName(endpoint.listener())
                        .setHost("localhost")
                        .setPort(Servers.port(broker, endpoint.listener()))));
            }
        }
        return record;
    }

    /** An offset of this broker's replica, also if it is a follower; -2 asks for the first, -1 for the end. */
    static long offset(BrokerServer broker, TopicPartition partition, long timestamp) {
        var row = new ListOffsetsRequestData.ListOffsetsPartition()
            .setPartitionIndex(partition.partition())
            .setTimestamp(timestamp);
        var topic = new ListOffsetsRequestData.ListOffsetsTopic().setName(partition.topic()).setPartitions(List.of(row));
        var data = new ListOffsetsRequestData().setReplicaId(ListOffsetsRequest.DEBUGGING_REPLICA_ID).setTopics(List.of(topic));
        short version = 5;
        ListOffsetsResponse response = ask(broker, ListOffsetsRequest.parse(MessageUtil.toByteBufferAccessor(data, version), version));
        var result = response.data().topics().get(0).partitions().get(0);
        Errors.forCode(result.errorCode()).maybeThrow();
        return result.offset();
    }
}
