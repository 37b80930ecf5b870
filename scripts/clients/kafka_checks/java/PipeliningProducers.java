import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.Future;
import java.util.concurrent.Semaphore;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * Starts a short-lived producer every second, for the soak run. Each connects to the leaders, idles, and then sends
 * without waiting for acknowledgements. Every stall of a leader therefore holds the first batches of some producers.
 *
 * <p>The arguments are the bootstrap servers, a token, the topic, and a topic for the writes that open the connections.
 * The commands on standard input are {@code suspend}, which prints {@code suspended} when all producers have finished,
 * and {@code resume}. Each record prints {@code stored PARTITION OFFSET PRODUCER:NUMBER}, and a failure {@code failed}.
 */
public class PipeliningProducers {
    private static final int MAX_PRODUCERS = 12;
    private static final long START_INTERVAL_MS = 1_000;
    private static final long IDLE_MS = 2_500;
    private static final int RECORDS_PER_PARTITION = 12;
    private static final long RECORD_INTERVAL_MS = 500;
    private static final int TIMEOUT_MS = 600_000;

    /** A running producer holds one permit, and a suspension holds all. */
    private final Semaphore permits = new Semaphore(MAX_PRODUCERS, true);
    private final Map<String, Object> settings = new HashMap<>();
    private final String topic;
    private final String connectionTopic;

    private PipeliningProducers(String[] arguments) {
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("security.protocol", "SASL_PLAINTEXT");
        settings.put("sasl.mechanism", "PLAIN");
        settings.put("sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required "
                + "username=\"soak\" password=\"" + arguments[1] + "\";");
        // The producer must learn of a new leader while its first batch still waits at the old one.
        settings.put("metadata.max.age.ms", 500);
        settings.put("delivery.timeout.ms", TIMEOUT_MS);
        settings.put("max.block.ms", TIMEOUT_MS);
        topic = arguments[2];
        connectionTopic = arguments[3];
    }

    public static void main(String[] arguments) throws Exception {
        var producers = new PipeliningProducers(arguments);
        new Thread(producers::startProducers).start();
        var commands = new Scanner(System.in);
        while (commands.hasNextLine()) {
            if (commands.nextLine().equals("suspend")) {
                producers.permits.acquire(MAX_PRODUCERS);
                System.out.println("suspended");
            } else {
                producers.permits.release(MAX_PRODUCERS);
            }
        }
        Runtime.getRuntime().halt(0);
    }

    private void startProducers() {
        try {
            for (int count = 0; ; count++) {
                permits.acquire();
                int name = count;
                new Thread(() -> runProducer(name)).start();
                Thread.sleep(START_INTERVAL_MS);
            }
        } catch (InterruptedException error) {
            System.out.println("failed " + error);
        }
    }

    private void runProducer(int name) {
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            int partitions = producer.partitionsFor(topic).size();
            for (int partition = 0; partition < partitions; partition++) {
                producer.send(new ProducerRecord<>(connectionTopic, partition, null, "connect"));
            }
            producer.flush();
            Thread.sleep(IDLE_MS);
            List<Future<RecordMetadata>> sends = new ArrayList<>();
            for (int number = 0; number < RECORDS_PER_PARTITION; number++) {
                for (int partition = 0; partition < partitions; partition++) {
                    sends.add(producer.send(new ProducerRecord<>(topic, partition, null, name + ":" + number)));
                }
                Thread.sleep(RECORD_INTERVAL_MS);
            }
            for (int index = 0; index < sends.size(); index++) {
                var result = sends.get(index).get();
                String value = name + ":" + index / partitions;
                System.out.println("stored " + result.partition() + " " + result.offset() + " " + value);
            }
        } catch (Exception error) {
            System.out.println("failed " + error);
        } finally {
            permits.release();
        }
    }
}
