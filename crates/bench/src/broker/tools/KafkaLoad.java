import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.HdrHistogram.Histogram;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.errors.InvalidReplicaAssignmentException;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Closed-loop load generator for one Kafka partition: {@code KafkaLoad SERVERS}.
 *
 * <p>It creates one topic that syncs and one with the defaults, prints {@code ready}, and then runs one step per line
 * of its input. All steps share one producer, which combines the messages that are waiting into one request. A step
 * prints {@code start} after its warm-up, then {@code result MESSAGES WINDOW P50 P99 MAX}, with times in microseconds.
 * Any error ends the process.
 */
public class KafkaLoad {
    /** Just below the broker's default limit, so that one fsync covers as many messages as possible. */
    private static final int RECORD_BATCH_BYTES = 1_000_000;
    private static final String SYNCED_TOPIC = "synced";
    private static final String DEFAULT_TOPIC = "default";
    private static final int CREATE_ATTEMPTS = 150;
    private static final int CREATE_RETRY_MS = 200;

    /** A load with {@code inFlight} unacknowledged batches. */
    record Step(boolean sync, int inFlight, int batch, int bytes, long warmUpMs, long windowMs) {
        static Step parse(String text) {
            String[] fields = text.split(",");
            return new Step(Boolean.parseBoolean(fields[0]), Integer.parseInt(fields[1]),
                    Integer.parseInt(fields[2]), Integer.parseInt(fields[3]),
                    Long.parseLong(fields[4]), Long.parseLong(fields[5]));
        }
    }

    public static void main(String[] arguments) throws Exception {
        String servers = arguments[0];
        // The default linger of 5 ms would limit a closed loop to 200 round trips per second.
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", servers, "acks", "all", "linger.ms", 0, "batch.size", RECORD_BATCH_BYTES);
        try (Admin admin = Admin.create(Map.<String, Object>of("bootstrap.servers", servers));
                var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer())) {
            for (String topic : List.of(SYNCED_TOPIC, DEFAULT_TOPIC)) {
                createTopic(admin, topic, servers.split(",").length, topic.equals(SYNCED_TOPIC));
                // Waits for the partition's leader.
                producer.send(new ProducerRecord<>(topic, 0, null, new byte[1])).get();
            }
            System.out.println("ready");
            var input = new BufferedReader(new InputStreamReader(System.in));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                Step step = Step.parse(line);
                run(producer, step.sync() ? SYNCED_TOPIC : DEFAULT_TOPIC, step);
            }
        }
    }

    /** Creates a topic with one partition, a replica on every node, and node 1 as its leader. */
    private static void createTopic(Admin admin, String name, int nodes, boolean sync) throws Exception {
        Map<String, String> settings = new HashMap<>();
        if (sync) {
            settings.put("flush.messages", "1");
            settings.put("min.insync.replicas", Integer.toString(nodes / 2 + 1));
        }
        List<Integer> replicas = IntStream.rangeClosed(1, nodes).boxed().toList();
        NewTopic topic = new NewTopic(name, Map.of(0, replicas)).configs(settings);
        for (int attempt = 1; ; attempt++) {
            try {
                admin.createTopics(List.of(topic)).all().get();
                return;
            } catch (ExecutionException error) {
                // The controller rejects the assignment while a broker is still registering.
                if (!(error.getCause() instanceof InvalidReplicaAssignmentException) || attempt == CREATE_ATTEMPTS) {
                    throw error;
                }
                Thread.sleep(CREATE_RETRY_MS);
            }
        }
    }

    private static void run(KafkaProducer<byte[], byte[]> producer, String topic, Step step) throws Exception {
        byte[] payload = new byte[step.bytes()];
        new Random(1).nextBytes(payload);
        var message = new ProducerRecord<byte[], byte[]>(topic, 0, null, payload);
        Semaphore permits = new Semaphore(step.inFlight());
        // Only the producer's I/O thread writes these two, until all permits are back.
        Histogram latencies = new Histogram(3);
        long[] messages = {0};
        long start = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(step.warmUpMs());
        long end = start + TimeUnit.MILLISECONDS.toNanos(step.windowMs());
        Callback check = (metadata, error) -> exitOn(error);
        boolean started = false;
        while (true) {
            permits.acquire();
            long sent = System.nanoTime();
            if (!started && sent >= start) {
                started = true;
                System.out.println("start");
            }
            if (sent >= end) {
                break;
            }
            for (int count = 1; count < step.batch(); count++) {
                producer.send(message, check);
            }
            // A partition acknowledges in order, so the last message completes the batch.
            producer.send(message, (metadata, error) -> {
                exitOn(error);
                long now = System.nanoTime();
                if (now >= start) {
                    latencies.recordValue((now - sent) / 1_000);
                    messages[0] += now <= end ? step.batch() : 0;
                }
                permits.release();
            });
        }
        permits.acquire(step.inFlight() - 1);
        System.out.println("result " + messages[0] + " " + step.windowMs() * 1_000 + " "
                + latencies.getValueAtPercentile(50) + " " + latencies.getValueAtPercentile(99) + " "
                + latencies.getMaxValue());
    }

    private static void exitOn(Exception error) {
        if (error != null) {
            System.err.println(error);
            Runtime.getRuntime().halt(1);
        }
    }
}
