import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/** Lets a transaction time out, aborts it, and commits two more. Arguments: BOOTSTRAP NAME. */
public class TimedOutProducer {
    @SuppressWarnings("removal") // The group has no consumer that could supply its metadata.
    public static void main(String[] arguments) throws Exception {
        String name = arguments[1];
        Map<String, Object> settings =
                Map.of("bootstrap.servers", arguments[0], "transactional.id", name, "transaction.timeout.ms", 10_000);
        try (var admin = Admin.create(settings);
                var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            producer.initTransactions();
            producer.beginTransaction();
            producer.send(new ProducerRecord<>(name, "timed out")).get();
            while (admin.describeTransactions(List.of(name)).description(name).get().state()
                    != TransactionState.COMPLETE_ABORT) {
                Thread.sleep(200);
            }
            try {
                producer.send(new ProducerRecord<>(name, "late")).get();
            } catch (ExecutionException error) {
                System.out.println(error.getCause().getClass().getSimpleName());
            }
            producer.abortTransaction();

            for (int number = 1; number <= 2; number++) {
                producer.beginTransaction();
                producer.send(new ProducerRecord<>(name, String.valueOf(number)));
                var offsets = Map.of(new TopicPartition(name, 0), new OffsetAndMetadata(number));
                producer.sendOffsetsToTransaction(offsets, new ConsumerGroupMetadata(name));
                producer.commitTransaction();
            }
        }
    }
}
