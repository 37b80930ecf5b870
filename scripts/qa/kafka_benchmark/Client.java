import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Runs one command per line of its input, and prints one line for each: {@code SERVERS TOPIC COMMAND ARGUMENTS...}.
 *
 * <p>One process serves all runs, so that the client's code is equally warm for both systems. Any error ends it.
 */
public class Client {
    private static final int RECORD_BYTES = 1024;

    public static void main(String[] unused) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", words[0]));
            String topic = words[1];
            System.out.println(switch (words[2]) {
                case "create" -> create(settings, topic, Short.parseShort(words[3]), words[4].equals("synced"));
                case "delete" -> delete(settings, topic);
                case "produce" -> produce(settings, topic, Integer.parseInt(words[3]), Integer.parseInt(words[4]));
                case "consume" -> consume(settings, topic);
                case "fail-over" -> failOver(settings, topic, input);
                default -> throw new IllegalArgumentException(line);
            });
        }
    }

    private static KafkaProducer<byte[], byte[]> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private static int create(Map<String, Object> settings, String topic, short nodes, boolean sync) throws Exception {
        try (Admin admin = Admin.create(settings)) {
            while (admin.describeCluster().nodes().get().size() < nodes) {
                Thread.sleep(200);
            }
            Map<String, String> synced = Map.of("flush.messages", "1", "min.insync.replicas", "" + (nodes / 2 + 1));
            admin.createTopics(List.of(new NewTopic(topic, 1, nodes).configs(sync ? synced : Map.of()))).all().get();
        }
        return 0;
    }

    private static int delete(Map<String, Object> settings, String topic) throws Exception {
        try (Admin admin = Admin.create(settings)) {
            admin.deleteTopics(List.of(topic)).all().get();
        }
        return 0;
    }

    /** Returns the acknowledged records per second. The producer is idempotent and has {@code acks=all} by default. */
    private static double produce(Map<String, Object> settings, String topic, int batchBytes, int seconds)
            throws Exception {
        settings.put("batch.size", batchBytes);
        byte[] value = new byte[RECORD_BYTES];
        new Random(1).nextBytes(value);
        var record = new ProducerRecord<byte[], byte[]>(topic, 0, null, value);
        var acknowledged = new AtomicLong();
        try (var producer = producer(settings)) {
            producer.send(record).get();
            long start = System.nanoTime();
            while (secondsSince(start) < seconds) {
                producer.send(record, (metadata, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                        Runtime.getRuntime().halt(1);
                    }
                    acknowledged.incrementAndGet();
                });
            }
            return acknowledged.get() / secondsSince(start);
        }
    }

    /** Reads the whole partition, and returns the records per second. */
    private static double consume(Map<String, Object> settings, String topic) {
        var partition = new TopicPartition(topic, 0);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            long end = consumer.endOffsets(List.of(partition)).get(partition);
            long start = System.nanoTime();
            for (long count = 0; count < end; ) {
                count += consumer.poll(Duration.ofSeconds(1)).count();
            }
            return end / secondsSince(start);
        }
    }

    /**
     * Prints the port of the partition's leader, and reads the ID of its process. Kills that process, and returns the
     * seconds until the next record is acknowledged.
     */
    private static double failOver(Map<String, Object> settings, String topic, BufferedReader input) throws Exception {
        var record = new ProducerRecord<byte[], byte[]>(topic, 0, null, new byte[RECORD_BYTES]);
        try (var producer = producer(settings)) {
            for (int count = 0; count < 100; count++) {
                producer.send(record).get();
            }
            System.out.println(producer.partitionsFor(topic).get(0).leader().port());
            ProcessHandle leader = ProcessHandle.of(Long.parseLong(input.readLine())).orElseThrow();
            long start = System.nanoTime();
            leader.destroyForcibly();
            producer.send(record).get();
            return secondsSince(start);
        }
    }

    private static double secondsSince(long start) {
        return (System.nanoTime() - start) / 1e9;
    }
}
