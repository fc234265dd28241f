import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/**
 * Counts the words of the topic ID-in, where ID is the argument. It prints `state STATE` for each
 * change of its state, and `count WORD COUNT TIME` for each word that it counts.
 */
public final class WordCount {
    public static void main(String[] arguments) {
        String id = arguments[0];
        var settings = new Properties();
        settings.put("bootstrap.servers", System.getenv("KAFKA_SERVERS"));
        settings.put("application.id", id);
        settings.put("state.dir", "state");
        settings.put("default.key.serde", Serdes.StringSerde.class);
        settings.put("default.value.serde", Serdes.StringSerde.class);
        // Without a cache, each count is printed and written to the changelog immediately.
        settings.put("statestore.cache.max.bytes", 0);
        var builder = new StreamsBuilder();
        builder.<String, String>stream(id + "-in")
                .flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((key, word) -> word)
                .count()
                .toStream()
                .foreach((word, count) -> System.out.println("count " + word + " " + count + " " + System.currentTimeMillis()));
        var streams = new KafkaStreams(builder.build(), settings);
        streams.setStateListener((state, previous) -> System.out.println("state " + state));
        streams.start();
    }
}
