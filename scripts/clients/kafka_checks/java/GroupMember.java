import java.time.Duration;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.FutureTask;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.CooperativeStickyAssignor;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.SubscriptionPattern;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** Consumes in a group with the Java client. group_member.py describes its arguments and its output. */
public class GroupMember implements ConsumerRebalanceListener {
    private final String name;

    private GroupMember(String name) {
        this.name = name;
    }

    public static void main(String[] arguments) throws Exception {
        var member = new GroupMember(arguments[0]);
        String topic = arguments[4];
        String protocol = arguments[5];
        Map<String, Object> settings = new HashMap<>(Map.of(
                "bootstrap.servers", arguments[1],
                "security.protocol", "SASL_PLAINTEXT",
                "sasl.mechanism", "PLAIN",
                "sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required "
                        + "username=\"token\" password=\"" + arguments[2] + "\";",
                "group.id", arguments[3],
                "group.protocol", protocol,
                "auto.offset.reset", "earliest",
                "auto.commit.interval.ms", 200,
                "request.timeout.ms", 5000));
        if (protocol.equals("classic")) {
            settings.put("partition.assignment.strategy", CooperativeStickyAssignor.class.getName());
            settings.put("heartbeat.interval.ms", 500);
        }
        var endOfInput = new FutureTask<>(System.in::readAllBytes);
        new Thread(endOfInput).start();
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            if (topic.startsWith("^")) {
                consumer.subscribe(new SubscriptionPattern(topic), member);
            } else {
                consumer.subscribe(List.of(topic), member);
            }
            while (!endOfInput.isDone()) {
                for (var record : consumer.poll(Duration.ofMillis(200))) {
                    member.print("record", record.value());
                }
            }
        }
    }

    private void print(String event, String subject) {
        System.out.print(name + " " + event + " " + subject + "\n");
    }

    private void report(String event, Collection<TopicPartition> partitions) {
        for (var partition : partitions) {
            print(event, partition.topic() + ":" + partition.partition());
        }
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        report("assigned", partitions);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        report("revoked", partitions);
    }

    @Override
    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        report("lost", partitions);
    }
}
