import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerRecords;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;

/** The command `copy` of ../clients.py. Kafka's TransactionalMessageCopier has only the classic protocol. */
final class Copy {
    static void run(String name, String id) throws InterruptedException {
        var producer = Main.producer(Map.of("transactional.id", id));
        producer.initTransactions();
        var consumer = Main.consumer(Map.of(
                "group.id", name,
                "group.protocol", Member.PROTOCOL,
                "isolation.level", "read_committed",
                "auto.offset.reset", "earliest",
                "enable.auto.commit", false));
        // With a listener, the consumer releases partitions only during a poll.
        consumer.subscribe(List.of(name + "-in"), new Main.RebalanceLog());
        while (true) {
            var records = consumer.poll(Main.POLL);
            if (records.isEmpty()) {
                continue;
            }
            try {
                commit(producer, name + "-out", records, consumer.groupMetadata());
                System.out.println("committed");
            } catch (KafkaException error) {
                error.printStackTrace();
                // This throws after a fatal error.
                producer.abortTransaction();
                System.out.println("aborted");
                records.partitions().forEach(it -> consumer.seek(it, records.records(it).get(0).offset()));
            }
        }
    }

    private static void commit(
            KafkaProducer<String, String> producer,
            String topic,
            ConsumerRecords<String, String> records,
            ConsumerGroupMetadata member) throws InterruptedException {
        Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
        producer.beginTransaction();
        for (var it : records) {
            producer.send(new ProducerRecord<>(topic, it.partition(), String.valueOf(it.partition()), "copy of " + it.value()));
            offsets.put(new TopicPartition(it.topic(), it.partition()), new OffsetAndMetadata(it.offset() + 1));
        }
        producer.flush();
        hold();
        producer.sendOffsetsToTransaction(offsets, member);
        producer.commitTransaction();
    }

    private static void hold() throws InterruptedException {
        Path file = Path.of("hold");
        if (Files.exists(file)) {
            System.out.println("holding");
            while (Files.exists(file)) {
                Thread.sleep(20);
            }
        }
    }
}
