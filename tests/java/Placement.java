import java.util.Iterator;
import java.util.List;
import java.util.Optional;
import java.util.Random;
import java.util.Scanner;
import java.util.stream.IntStream;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.metadata.placement.ClusterDescriber;
import org.apache.kafka.metadata.placement.PlacementSpec;
import org.apache.kafka.metadata.placement.StripedReplicaPlacer;
import org.apache.kafka.metadata.placement.UsableBroker;

/**
 * Places topics with Apache Kafka's own code. For each line "BROKERS RACKS REPLICAS PARTITIONS" of
 * its input, it prints the replicas of all partitions as JSON. Broker b is in rack b % RACKS.
 */
public class Placement {
    record Cluster(List<UsableBroker> brokers) implements ClusterDescriber {
        public Iterator<UsableBroker> usableBrokers() {
            return brokers.iterator();
        }

        public Uuid defaultDir(int broker) {
            return Uuid.ZERO_UUID;
        }
    }

    public static void main(String[] arguments) {
        var placer = new StripedReplicaPlacer(new Random(1));
        var input = new Scanner(System.in);
        while (input.hasNextInt()) {
            int count = input.nextInt(), racks = input.nextInt();
            short replicas = input.nextShort();
            var brokers = IntStream.range(0, count)
                .mapToObj(id -> new UsableBroker(id, Optional.of("r" + id % racks), false));
            var topic = placer.place(
                new PlacementSpec(0, input.nextInt(), replicas), new Cluster(brokers.toList()));
            System.out.println(topic.assignments().stream().map(each -> each.replicas()).toList());
        }
    }
}
