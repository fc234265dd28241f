import java.nio.file.Files;
import java.nio.file.Path;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.Semaphore;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.StreamsBuilder;

/**
 * Counts the words of the topic ID-in, where ID is the first argument. It prints `state STATE` for each
 * change of its state, and `count WORD COUNT TIME` for each word that it counts. With a second
 * argument, which is its processing guarantee, it also writes the counts to the topic ID-out. If the file
 * `hold` then exists, it prints `holding WORD COUNT` after writing a count, and never commits it.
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
        var counts = builder.<String, String>stream(id + "-in")
                .flatMapValues(line -> List.of(line.split(" ")))
                .groupBy((key, word) -> word)
                .count()
                .toStream();
        counts.foreach((word, count) -> System.out.println("count " + word + " " + count + " " + System.currentTimeMillis()));
        if (arguments.length > 1) {
            settings.put("processing.guarantee", arguments[1]);
            // With the default of 100 ms, a busy machine would do little else than commit.
            settings.put("commit.interval.ms", 1000);
            // The successor of a killed application gets its partitions soon.
            settings.put("session.timeout.ms", 6000);
            settings.put("heartbeat.interval.ms", 500);
            counts.mapValues(count -> count.toString()).to(id + "-out");
            counts.filter((word, count) -> Files.exists(Path.of("hold"))).foreach((word, count) -> {
                System.out.println("holding " + word + " " + count);
                new Semaphore(0).acquireUninterruptibly();
            });
        }
        var streams = new KafkaStreams(builder.build(), settings);
        streams.setStateListener((state, previous) -> System.out.println("state " + state));
        streams.start();
    }
}
