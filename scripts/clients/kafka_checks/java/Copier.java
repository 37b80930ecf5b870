import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** Does the work of copier.py with the Java client. Arguments: BOOTSTRAP TOKEN NAME. */
public class Copier {
    public static void main(String[] arguments) {
        String name = arguments[2];
        String login = "org.apache.kafka.common.security.plain.PlainLoginModule required username=\"app\" password=\"%s\";";
        Map<String, Object> shared = Map.of(
                "bootstrap.servers", arguments[0],
                "security.protocol", "SASL_PLAINTEXT",
                "sasl.mechanism", "PLAIN",
                "sasl.jaas.config", login.formatted(arguments[1]));

        Map<String, Object> producing = new HashMap<>(shared);
        producing.put("transactional.id", name);
        var producer = new KafkaProducer<>(producing, new StringSerializer(), new StringSerializer());
        producer.initTransactions();

        Map<String, Object> consuming = new HashMap<>(shared);
        consuming.putAll(Map.of(
                "group.id", name,
                "group.instance.id", name,
                "enable.auto.commit", false,
                "auto.offset.reset", "earliest",
                "isolation.level", "read_committed",
                "max.poll.records", 10));
        var consumer = new KafkaConsumer<>(consuming, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of("app.input"));

        while (true) {
            var records = consumer.poll(Duration.ofSeconds(1));
            if (records.isEmpty()) {
                continue;
            }
            producer.beginTransaction();
            for (var record : records) {
                for (String suffix : List.of(".a", ".b")) {
                    producer.send(new ProducerRecord<>(name + suffix, record.partition(), null, record.value()));
                }
            }
            producer.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
            producer.commitTransaction();
        }
    }
}
