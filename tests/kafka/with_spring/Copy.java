import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.clients.consumer.Consumer;
import org.apache.kafka.common.errors.ProducerFencedException;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;
import org.springframework.core.NestedExceptionUtils;
import org.springframework.kafka.core.DefaultKafkaConsumerFactory;
import org.springframework.kafka.core.DefaultKafkaProducerFactory;
import org.springframework.kafka.core.KafkaTemplate;

/** The command `copy` of ../clients.py, with Spring's KafkaTemplate. */
public final class Copy {
    public static void main(String[] arguments) {
        String name = arguments[1], servers = System.getenv("KAFKA_SERVERS");
        var producers = new DefaultKafkaProducerFactory<>(
                Map.of("bootstrap.servers", servers), new StringSerializer(), new StringSerializer());
        producers.setTransactionIdPrefix(arguments[2]);
        var template = new KafkaTemplate<>(producers);
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", servers,
                "group.id", name,
                "auto.offset.reset", "earliest",
                "enable.auto.commit", false,
                "isolation.level", "read_committed",
                "session.timeout.ms", 6000,
                "heartbeat.interval.ms", 500);
        var consumer = new DefaultKafkaConsumerFactory<>(settings, new StringDeserializer(), new StringDeserializer())
                .createConsumer();
        consumer.subscribe(List.of(name + "-in"));
        while (true) {
            var records = consumer.poll(Duration.ofMillis(100));
            if (records.isEmpty()) {
                continue;
            }
            try {
                template.executeInTransaction(transaction -> {
                    records.forEach(it -> transaction.send(
                            name + "-out", it.partition(), String.valueOf(it.partition()), "copy of " + it.value()));
                    transaction.flush();
                    hold();
                    transaction.sendOffsetsToTransaction(records.nextOffsets(), consumer.groupMetadata());
                    return null;
                });
                System.out.println("committed");
            } catch (RuntimeException error) {
                error.printStackTrace();
                if (NestedExceptionUtils.getMostSpecificCause(error) instanceof ProducerFencedException) {
                    System.exit(1);
                }
                System.out.println("aborted");
                rewind(consumer);
            }
        }
    }

    private static void hold() {
        if (Files.exists(Path.of("hold"))) {
            System.out.println("holding");
            while (Files.exists(Path.of("hold"))) {
                LockSupport.parkNanos(20_000_000);
            }
        }
    }

    private static void rewind(Consumer<String, String> consumer) {
        consumer.committed(consumer.assignment())
                .forEach((partition, stored) -> consumer.seek(partition, stored == null ? 0 : stored.offset()));
    }
}
