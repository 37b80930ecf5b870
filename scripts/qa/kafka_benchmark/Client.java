import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * Runs one command per line of its input, and prints one line for each: {@code SERVERS TOPIC COMMAND ARGUMENTS...}.
 *
 * <p>One process serves all runs, so that the client's code is equally warm for both systems. Any error ends it.
 */
public class Client {
    private static final int RECORD_BYTES = 1024;
    private static final int TRANSACTION_RECORDS = 100;
    private static final int ADMIN_TIMEOUT_MS = 300_000;

    /** The consumer and the partitions of the next {@code list-offsets}. */
    private static KafkaConsumer<byte[], byte[]> offsetReader;
    private static final List<TopicPartition> listedPartitions = new ArrayList<>();

    public static void main(String[] unused) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in));
        for (String line = input.readLine(); line != null; line = input.readLine()) {
            String[] words = line.split(" ");
            Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", words[0]));
            String topic = words[1];
            System.out.println(switch (words[2]) {
                case "create" -> create(settings, new NewTopic(topic, Integer.parseInt(words[3]),
                        Short.parseShort(words[4])), Boolean.parseBoolean(words[5]));
                case "delete" -> delete(settings, topic);
                case "produce" -> produce(settings, topic, Integer.parseInt(words[3]), Integer.parseInt(words[4]));
                case "consume" -> consume(settings, topic);
                case "produce-json" -> produceJson(settings, topic, words[3], Integer.parseInt(words[4]));
                case "received-bytes" -> receivedBytes(settings, topic);
                case "sync-transaction-log" -> syncTransactionLog(settings, Boolean.parseBoolean(words[3]));
                case "transact" -> transact(settings, topic, Integer.parseInt(words[3]));
                case "prepare-list-offsets" -> prepareListOffsets(settings, Integer.parseInt(words[3]),
                        List.of(words[1].split(",")));
                case "list-offsets" -> listOffsets(Integer.parseInt(words[3]));
                case "fail-over" -> failOver(settings, topic, input);
                default -> throw new IllegalArgumentException(line);
            });
        }
    }

    private static KafkaProducer<byte[], byte[]> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
    }

    private static KafkaConsumer<byte[], byte[]> consumer(Map<String, Object> settings) {
        return new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer());
    }

    private static ProducerRecord<byte[], byte[]> randomRecord(String topic) {
        byte[] value = new byte[RECORD_BYTES];
        new Random(1).nextBytes(value);
        return new ProducerRecord<>(topic, 0, null, value);
    }

    private static void exitOnError(RecordMetadata unused, Exception error) {
        if (error != null) {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        }
    }

    private static int create(Map<String, Object> settings, NewTopic topic, boolean sync) throws Exception {
        settings.put("request.timeout.ms", ADMIN_TIMEOUT_MS);
        settings.put("default.api.timeout.ms", ADMIN_TIMEOUT_MS);
        int nodes = topic.replicationFactor();
        try (Admin admin = Admin.create(settings)) {
            while (admin.describeCluster().nodes().get().size() < nodes) {
                Thread.sleep(200);
            }
            Map<String, String> synced = Map.of("flush.messages", "1", "min.insync.replicas", "" + (nodes / 2 + 1));
            admin.createTopics(List.of(topic.configs(sync ? synced : Map.of()))).all().get();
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
        var record = randomRecord(topic);
        var acknowledged = new AtomicLong();
        try (var producer = producer(settings)) {
            producer.send(record).get();
            long start = System.nanoTime();
            while (secondsSince(start) < seconds) {
                producer.send(record, (metadata, error) -> {
                    exitOnError(metadata, error);
                    acknowledged.incrementAndGet();
                });
            }
            return acknowledged.get() / secondsSince(start);
        }
    }

    private static double consume(Map<String, Object> settings, String topic) {
        try (var consumer = consumer(settings)) {
            return readAll(consumer, topic);
        }
    }

    /** Reads the whole partition, and returns the records per second. */
    private static double readAll(KafkaConsumer<byte[], byte[]> consumer, String topic) {
        var partition = new TopicPartition(topic, 0);
        consumer.assign(List.of(partition));
        consumer.seek(partition, 0);
        long end = consumer.endOffsets(List.of(partition)).get(partition);
        long start = System.nanoTime();
        for (long count = 0; count < end; ) {
            count += consumer.poll(Duration.ofSeconds(1)).count();
        }
        return end / secondsSince(start);
    }

    /** Sends the same JSON documents of about 250 bytes in every run, in full batches of the default size. */
    private static int produceJson(Map<String, Object> settings, String topic, String codec, int records) {
        settings.put("compression.type", codec);
        settings.put("linger.ms", 1000);
        var random = new Random(1);
        try (var producer = producer(settings)) {
            for (int number = 0; number < records; number++) {
                String document = "{\"order\":" + number + ",\"customer\":\"customer-" + random.nextInt(10_000)
                        + "\",\"status\":\"shipped\",\"currency\":\"EUR\",\"total_cents\":" + random.nextInt(100_000)
                        + ",\"items\":[{\"product\":\"product-" + random.nextInt(500) + "\",\"quantity\":1}]"
                        + ",\"address\":{\"street\":\"Main Street\",\"city\":\"Springfield\",\"country\":\"US\"}"
                        + ",\"channel\":\"web\"}";
                producer.send(new ProducerRecord<>(topic, 0, null, document.getBytes()), Client::exitOnError);
            }
        }
        return 0;
    }

    /** Reads the whole partition, and returns the bytes that have arrived on the consumer's sockets. */
    private static double receivedBytes(Map<String, Object> settings, String topic) {
        try (var consumer = consumer(settings)) {
            readAll(consumer, topic);
            var metrics = consumer.metrics();
            for (var name : metrics.keySet()) {
                if (name.group().equals("consumer-metrics") && name.name().equals("incoming-byte-total")) {
                    return (double) metrics.get(name).metricValue();
                }
            }
            throw new IllegalStateException("the consumer has no metric incoming-byte-total");
        }
    }

    /** Sets whether Kafka syncs the log of its transaction coordinator, which the first producer creates. */
    private static int syncTransactionLog(Map<String, Object> settings, boolean sync) throws Exception {
        try (Admin admin = Admin.create(settings)) {
            admin.fenceProducers(List.of("first")).all().get();
            var log = new ConfigResource(ConfigResource.Type.TOPIC, "__transaction_state");
            var operation = sync ? AlterConfigOp.OpType.SET : AlterConfigOp.OpType.DELETE;
            var change = new AlterConfigOp(new ConfigEntry("flush.messages", "1"), operation);
            admin.incrementalAlterConfigs(Map.of(log, List.of(change))).all().get();
        }
        return 0;
    }

    /** Returns the transactions per second that one producer commits. */
    private static double transact(Map<String, Object> settings, String topic, int seconds) {
        settings.put("transactional.id", topic);
        var record = randomRecord(topic);
        try (var producer = producer(settings)) {
            producer.initTransactions();
            commitTransaction(producer, record);
            long start = System.nanoTime();
            int committed = 0;
            while (secondsSince(start) < seconds) {
                commitTransaction(producer, record);
                committed++;
            }
            return committed / secondsSince(start);
        }
    }

    private static void commitTransaction(KafkaProducer<byte[], byte[]> producer, ProducerRecord<byte[], byte[]> record) {
        producer.beginTransaction();
        for (int count = 0; count < TRANSACTION_RECORDS; count++) {
            producer.send(record);
        }
        producer.commitTransaction();
    }

    /** Selects the partitions of these topics, and waits until all have leaders. */
    private static int prepareListOffsets(Map<String, Object> settings, int partitionCount, List<String> topics) {
        settings.put("allow.auto.create.topics", false);
        offsetReader = consumer(settings);
        listedPartitions.clear();
        for (String topic : topics) {
            for (int index = 0; index < partitionCount; index++) {
                listedPartitions.add(new TopicPartition(topic, index));
            }
        }
        // The consumer keeps the metadata only of assigned partitions.
        offsetReader.assign(listedPartitions);
        return offsetReader.endOffsets(listedPartitions, Duration.ofMillis(ADMIN_TIMEOUT_MS)).size();
    }

    /** Requests the end offsets of the selected partitions repeatedly, and returns the number of calls. */
    private static int listOffsets(int seconds) {
        try (var consumer = offsetReader) {
            long start = System.nanoTime();
            int calls = 0;
            while (secondsSince(start) < seconds) {
                consumer.endOffsets(listedPartitions);
                calls++;
            }
            return calls;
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
