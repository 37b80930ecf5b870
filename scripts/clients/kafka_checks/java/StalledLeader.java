import java.util.Map;
import java.util.Scanner;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.InterruptException;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * A producer with default settings whose first batch waits at a stalled leader while its second reaches the new one.
 *
 * <p>The arguments are the bootstrap servers, the topic, and a partition whose leader also leads another partition.
 * The program prints a line after each step, and reads a line before it continues.
 */
public class StalledLeader {
    public static void main(String[] arguments) throws Exception {
        String topic = arguments[1];
        int partition = Integer.parseInt(arguments[2]);
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0]);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            // The producer requests metadata on the open connection with the fewest requests in flight. It therefore
            // needs a connection to each broker, or the request would wait at the stalled one.
            for (var info : producer.partitionsFor(topic)) {
                if (info.partition() != partition) {
                    producer.send(new ProducerRecord<>(topic, info.partition(), null, "connect")).get();
                }
            }
            var stalled = producer.partitionsFor(topic).stream()
                    .filter(info -> info.partition() == partition).findAny().orElseThrow().leader();
            System.out.println("connected to " + stalled.host() + ":" + stalled.port());
            new Scanner(System.in).nextLine();

            var first = producer.send(new ProducerRecord<>(topic, partition, null, "first"));
            while (!hasRequestInFlight(producer)) {
                Thread.sleep(10);
            }
            var refresh = new Thread(() -> refreshMetadata(producer, topic));
            refresh.start();
            while (producer.partitionsFor(topic).stream().noneMatch(
                    info -> info.partition() == partition && info.leader() != null && !info.leader().equals(stalled))) {
                Thread.sleep(50);
            }
            refresh.interrupt();
            var second = producer.send(new ProducerRecord<>(topic, partition, null, "second"));
            System.out.println("sent");
            System.out.println("offsets " + first.get().offset() + " " + second.get().offset());
        }
    }

    private static boolean hasRequestInFlight(KafkaProducer<String, String> producer) {
        return producer.metrics().values().stream().anyMatch(
                metric -> metric.metricName().name().equals("requests-in-flight") && (double) metric.metricValue() > 0);
    }

    /** A send to a missing partition refreshes the metadata, which would otherwise be 5 minutes old. */
    private static void refreshMetadata(KafkaProducer<String, String> producer, String topic) {
        try {
            producer.send(new ProducerRecord<>(topic, Integer.MAX_VALUE, null, "never stored"));
        } catch (InterruptException expected) {
            // The producer knows the new leader.
        }
    }
}
