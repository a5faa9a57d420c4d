import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.Set;
import java.util.UUID;
import java.util.stream.Collectors;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** What members of a share group can do with records. Usage: ShareGroup BOOTSTRAP */
public class ShareGroup {
    static final String TOPIC = "queue-" + UUID.randomUUID();
    static final String GROUP = "workers-" + UUID.randomUUID();
    static final Properties settings = new Properties();

    public static void main(String[] arguments) throws Exception {
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("group.id", GROUP);
        settings.put("share.acknowledgement.mode", "explicit");
        try (var admin = Admin.create(settings)) {
            admin.createTopics(List.of(new NewTopic(TOPIC, 1, (short) 1))).all().get();
            var earliest = new ConfigEntry("share.auto.offset.reset", "earliest");
            var change = new AlterConfigOp(earliest, AlterConfigOp.OpType.SET);
            var group = new ConfigResource(ConfigResource.Type.GROUP, GROUP);
            admin.incrementalAlterConfigs(Map.of(group, List.of(change))).all().get();
            produce("a", "b", "c", "d");
            var member = join();
            var first = take(member, "first");
            member.acknowledge(first.get(0), AcknowledgeType.ACCEPT);
            member.acknowledge(first.get(1), AcknowledgeType.RELEASE);
            member.acknowledge(first.get(2), AcknowledgeType.REJECT);
            member.acknowledge(first.get(3));
            member.commitSync();
            member.acknowledge(take(member, "released").get(0), AcknowledgeType.RENEW);
            member.commitSync();
            member.acknowledge(take(member, "renewed").get(0));
            member.commitSync();
            var all = Map.of(GROUP, new ListShareGroupOffsetsSpec());
            var place = new TopicPartition(TOPIC, 0);
            var left = admin.listShareGroupOffsets(all).partitionsToOffsetInfo(GROUP).get().get(place);
            System.out.println("left: " + left.lag().get());
            produce("e");
            take(member, "released by close");
            member.close();
            member = join();
            member.acknowledge(take(member, "the next member").get(0));
            member.close();
            admin.alterShareGroupOffsets(GROUP, Map.of(place, 1L)).all().get();
            member = join();
            take(member, "altered").forEach(member::acknowledge);
            member.close();
            admin.deleteShareGroupOffsets(GROUP, Set.of(TOPIC)).all().get();
            System.out.println("deleted: " + admin.listShareGroupOffsets(all).partitionsToOffsetInfo(GROUP).get());
        }
    }

    static void produce(String... values) throws Exception {
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (var value : values) {
                producer.send(new ProducerRecord<>(TOPIC, value)).get();
            }
        }
    }

    static KafkaShareConsumer<String, String> join() {
        var member = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        member.subscribe(List.of(TOPIC));
        return member;
    }

    static List<ConsumerRecord<String, String>> take(KafkaShareConsumer<String, String> member, String what) {
        var records = new ArrayList<ConsumerRecord<String, String>>();
        while (records.isEmpty()) {
            member.poll(Duration.ofSeconds(1)).forEach(records::add);
        }
        var texts = records.stream().map(record -> record.value() + " x" + record.deliveryCount().get());
        System.out.println(what + ": " + texts.collect(Collectors.joining(", ")));
        return records;
    }
}
