import java.time.Duration;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.kstream.KStream;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.processor.api.ContextualFixedKeyProcessor;
import org.apache.kafka.streams.processor.api.FixedKeyRecord;
import org.apache.kafka.streams.state.Stores;
import org.apache.kafka.streams.state.VersionedKeyValueStore;
import org.apache.kafka.streams.state.VersionedRecord;

/**
 * Counts the topic `clicks`, whose keys are users and whose values are pages, with {@code exactly_once_v2}.
 *
 * <p>Each click causes one record in `page-counts` and one in `user-counts`. The variables SERVERS, PROTOCOL and TOKEN
 * describe the cluster. The local state is in the working directory.
 */
public class ExactCounts {
    private static final Duration WINDOW = Duration.ofMinutes(1);
    private static final Duration HISTORY = Duration.ofDays(1);
    private static final String VERSIONED_STORE = "users";

    public static void main(String[] unused) {
        var builder = new StreamsBuilder();
        var supplier = Stores.persistentVersionedKeyValueStore(VERSIONED_STORE, HISTORY);
        builder.addStateStore(Stores.versionedKeyValueStoreBuilder(supplier, Serdes.String(), Serdes.Long()));
        KStream<String, String> clicks = builder.stream("clicks");
        clicks.processValues(UserCounter::new, VERSIONED_STORE).to("user-counts");
        clicks.groupBy((user, page) -> page)
                .windowedBy(TimeWindows.ofSizeAndGrace(WINDOW, HISTORY))
                .count()
                .toStream()
                .map((page, count) -> KeyValue.pair(page.key() + "@" + page.window().start(), count.toString()))
                .to("page-counts");

        var streams = new KafkaStreams(builder.build(), settings());
        streams.setUncaughtExceptionHandler(error -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
            return null;
        });
        Runtime.getRuntime().addShutdownHook(new Thread(streams::close));
        streams.start();
    }

    private static Properties settings() {
        var settings = new Properties();
        settings.put("bootstrap.servers", System.getenv("SERVERS"));
        settings.put("security.protocol", System.getenv("PROTOCOL"));
        settings.put("sasl.mechanism", "PLAIN");
        settings.put("sasl.jaas.config", "org.apache.kafka.common.security.plain.PlainLoginModule required"
                + " username=\"streams\" password=\"" + System.getenv("TOKEN") + "\";");
        settings.put("application.id", "counts");
        settings.put("processing.guarantee", "exactly_once_v2");
        settings.put("state.dir", "state");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Without a cache, every update of a count is in the output.
        settings.put("statestore.cache.max.bytes", 0);
        // With the default of 100 ms, the application does little but commit on a busy machine.
        settings.put("commit.interval.ms", 1000);
        // A restarted application waits until the session of the killed one has ended.
        settings.put("session.timeout.ms", 6000);
        return settings;
    }

    /** Emits the user's number of clicks, and what that number was one window earlier. */
    private static class UserCounter extends ContextualFixedKeyProcessor<String, String, String> {
        @Override
        public void process(FixedKeyRecord<String, String> click) {
            VersionedKeyValueStore<String, Long> store = context().getStateStore(VERSIONED_STORE);
            long count = countOf(store.get(click.key())) + 1;
            long earlierCount = countOf(store.get(click.key(), click.timestamp() - WINDOW.toMillis()));
            store.put(click.key(), count, click.timestamp());
            context().forward(click.withValue(count + " " + earlierCount));
        }

        private static long countOf(VersionedRecord<Long> version) {
            return version == null ? 0 : version.value();
        }
    }
}
