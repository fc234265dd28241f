import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;

/** The command `member` of ../clients.py. */
final class Member implements ConsumerRebalanceListener {
    static final String PROTOCOL = System.getenv().getOrDefault("KAFKA_PROTOCOL", "classic");

    private final String name;
    private final KafkaConsumer<String, String> consumer;
    private boolean isClosing;

    Member(String group, String name) {
        Map<String, Object> settings = new HashMap<>(Map.of(
                "group.id", group,
                "group.protocol", PROTOCOL,
                "client.id", name,
                "auto.offset.reset", "earliest",
                "auto.commit.interval.ms", 500));
        if (System.getenv("KAFKA_INSTANCE") != null) {
            settings.put("group.instance.id", System.getenv("KAFKA_INSTANCE"));
        }
        this.name = name;
        this.consumer = Main.consumer(settings);
    }

    void run(String topic) throws ReflectiveOperationException {
        subscribe(topic);
        System.err.println("subscribed");
        while (!Files.exists(Path.of(name + ".stop"))) {
            for (var record : consumer.poll(Main.POLL)) {
                report("read", record.topic(), record.partition(), record.offset());
            }
        }
        isClosing = true;
        consumer.close();
    }

    private void subscribe(String topic) throws ReflectiveOperationException {
        if (!topic.startsWith("^")) {
            consumer.subscribe(List.of(topic), this);
            return;
        }
        // The server evaluates this type of pattern. Kafka 3, with which this file is also compiled, lacks it.
        Class<?> type = Class.forName("org.apache.kafka.clients.consumer.SubscriptionPattern");
        Object pattern = type.getConstructor(String.class).newInstance(topic);
        KafkaConsumer.class.getMethod("subscribe", type, ConsumerRebalanceListener.class).invoke(consumer, pattern, this);
    }

    @Override
    public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
        report("assigned", partitions);
    }

    @Override
    public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
        // Unlike the automatic commit, this one throws if the server rejects it.
        if (PROTOCOL.equals("consumer") && !isClosing) {
            consumer.commitSync();
        }
        report("revoked", partitions);
    }

    @Override
    public void onPartitionsLost(Collection<TopicPartition> partitions) {
        report("lost", partitions);
    }

    private void report(String kind, Collection<TopicPartition> partitions) {
        partitions.forEach(it -> report(kind, it.topic(), it.partition(), -1));
    }

    private void report(String kind, String topic, int partition, long offset) {
        long now = ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
        System.out.println(now + " " + name + " " + kind + " " + topic + "/" + partition + " " + offset);
    }
}
