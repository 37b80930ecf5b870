import java.nio.file.Files;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.ConcurrentSkipListMap;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/** Counts the words in the topic `text` until the counts equal the second argument. It starts without local state. */
public class WordCount {
    public static void main(String[] arguments) throws Exception {
        var settings = new Properties();
        settings.put("bootstrap.servers", arguments[0]);
        settings.put("application.id", "Word-Count-With-A-Long-Name");
        settings.put("state.dir", Files.createTempDirectory("streams").toString());
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        settings.put("commit.interval.ms", 200);
        // Streams does not leave its group, so the next run waits for this session to end.
        settings.put("session.timeout.ms", 6000);

        var counts = new ConcurrentSkipListMap<String, Long>();
        var builder = new StreamsBuilder();
        builder.<String, String>stream("text")
                .flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((key, word) -> word)
                .count()
                .toStream()
                .foreach(counts::put);
        try (var streams = new KafkaStreams(builder.build(), settings)) {
            streams.start();
            for (int attempt = 0; attempt < 1200 && !counts.toString().equals(arguments[1]); attempt++) {
                Thread.sleep(100);
            }
        }
        System.out.println(counts);
    }
}
