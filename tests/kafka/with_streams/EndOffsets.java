import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.Map;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.common.TopicPartition;

/**
 * Requests the end offsets of a topic with one admin client, once for each file TOPIC.0, TOPIC.1, …
 * that appears. It prints the milliseconds that each call took. Arguments: topic, partitions.
 */
public final class EndOffsets {
    public static void main(String[] arguments) throws Exception {
        Map<TopicPartition, OffsetSpec> ends = new HashMap<>();
        for (int partition = 0; partition < Integer.parseInt(arguments[1]); partition++) {
            ends.put(new TopicPartition(arguments[0], partition), OffsetSpec.latest());
        }
        try (var admin = Admin.create(Map.of("bootstrap.servers", System.getenv("KAFKA_SERVERS")))) {
            for (int call = 0; ; call++) {
                while (!Files.exists(Path.of(arguments[0] + "." + call))) {
                    Thread.sleep(20);
                }
                long began = System.currentTimeMillis();
                admin.listOffsets(ends).all().get();
                System.out.println(System.currentTimeMillis() - began);
            }
        }
    }
}
