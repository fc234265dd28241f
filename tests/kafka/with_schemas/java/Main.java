import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.InvalidRecordException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The program of ../../serializers.py. The formats exchange bytes, because their jars relocate Kafka's classes. */
public final class Main {
    static final Map<String, Object> SERVERS = Map.of("bootstrap.servers", System.getenv("KAFKA_SERVERS"));

    interface FeeSerializer {
        byte[] serialize(int amount) throws Exception;
    }

    public static void main(String[] arguments) throws Exception {
        switch (arguments[0]) {
            case "AVRO" -> Avro.run(arguments[1], arguments[2]);
            case "PROTOBUF" -> Protobuf.run(arguments[1]);
            default -> throw new IllegalArgumentException(arguments[0]);
        }
    }

    static void publish(String topic, FeeSerializer fees) throws Exception {
        try (var producer = new KafkaProducer<>(SERVERS, new ByteArraySerializer(), new ByteArraySerializer())) {
            producer.send(new ProducerRecord<>(topic, fees.serialize(1))).get();
            // This value has a valid schema id, and then a number that does not end.
            byte[] invalid = Arrays.copyOf(fees.serialize(1), 25);
            Arrays.fill(invalid, 5, 25, (byte) 0xff);
            try {
                producer.send(new ProducerRecord<>(topic, invalid)).get();
                throw new AssertionError("an invalid value was stored");
            } catch (ExecutionException error) {
                if (!(error.getCause() instanceof InvalidRecordException)) {
                    throw error;
                }
            }
            producer.send(new ProducerRecord<>(topic, fees.serialize(2))).get();
            producer.send(new ProducerRecord<>(topic, fees.serialize(3))).get();
        }
    }

    static List<byte[]> read(String topic) {
        var values = new ArrayList<byte[]>();
        try (var consumer = new KafkaConsumer<>(SERVERS, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var partition = new TopicPartition(topic, 0);
            consumer.assign(List.of(partition));
            consumer.seek(partition, 0);
            while (values.size() < 3) {
                consumer.poll(Duration.ofMillis(200)).forEach(record -> values.add(record.value()));
            }
        }
        return values.subList(0, 3);
    }
}
