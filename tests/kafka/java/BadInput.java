import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.NoOffsetForPartitionException;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.OffsetOutOfRangeException;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.InvalidRecordException;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.FencedInstanceIdException;
import org.apache.kafka.common.errors.GroupIdNotFoundException;
import org.apache.kafka.common.errors.InconsistentGroupProtocolException;
import org.apache.kafka.common.errors.InvalidConfigurationException;
import org.apache.kafka.common.errors.InvalidPartitionsException;
import org.apache.kafka.common.errors.InvalidReplicationFactorException;
import org.apache.kafka.common.errors.InvalidSessionTimeoutException;
import org.apache.kafka.common.errors.InvalidTimestampException;
import org.apache.kafka.common.errors.InvalidTopicException;
import org.apache.kafka.common.errors.OffsetMetadataTooLarge;
import org.apache.kafka.common.errors.RecordTooLargeException;
import org.apache.kafka.common.errors.TopicExistsException;
import org.apache.kafka.common.errors.UnknownTopicOrPartitionException;

/** Checks that bad input and unsupported features raise the exceptions that the Javadoc names. */
final class BadInput {
    interface Call {
        void run() throws Exception;
    }

    static void check() {
        checkAdmin();
        checkProducer();
        checkConsumer();
    }

    /** Checks that the call throws this exception, directly or from a future. */
    static void expect(Class<? extends Exception> expected, Call call) {
        try {
            call.run();
        } catch (Exception thrown) {
            Throwable error = thrown instanceof ExecutionException ? thrown.getCause() : thrown;
            if (error.getClass() == expected) {
                return;
            }
            throw new AssertionError("expected " + expected.getName(), error);
        }
        throw new AssertionError("expected " + expected.getName() + ", but the call succeeded");
    }

    private static void checkAdmin() {
        try (var admin = Main.admin()) {
            Map.of(
                    TopicExistsException.class, new NewTopic("small", 1, (short) 1),
                    InvalidTopicException.class, new NewTopic("a/b", 1, (short) 1),
                    InvalidPartitionsException.class, new NewTopic("new", 0, (short) 1),
                    InvalidReplicationFactorException.class, new NewTopic("new", 1, (short) 4),
                    InvalidConfigurationException.class,
                    new NewTopic("new", 1, (short) 1).configs(Map.of("retention.mss", "1")))
                .forEach((error, topic) -> expect(error, () -> admin.createTopics(List.of(topic)).all().get()));

            var unknown = UnknownTopicOrPartitionException.class;
            var missing = new ConfigResource(ConfigResource.Type.TOPIC, "missing");
            expect(unknown, () -> admin.describeTopics(List.of("missing")).allTopicNames().get());
            expect(unknown, () -> admin.describeConfigs(List.of(missing)).all().get());
            expect(unknown, () -> admin.deleteTopics(List.of("missing")).all().get());
            var same = Map.of("small", NewPartitions.increaseTo(1));
            expect(InvalidPartitionsException.class, () -> admin.createPartitions(same).all().get());
            expect(GroupIdNotFoundException.class, () -> admin.deleteConsumerGroups(List.of("missing")).all().get());
        }
    }

    private static void checkProducer() {
        long later = System.currentTimeMillis() + 7_200_000;
        try (var producer = Main.producer(Map.of())) {
            var large = new ProducerRecord<>("small", "key", "x".repeat(100_000));
            expect(RecordTooLargeException.class, () -> producer.send(large).get());
            expect(InvalidRecordException.class, () -> producer.send(new ProducerRecord<>("compacted", "paid")).get());
            var early = new ProducerRecord<>("small", 0, later, "key", "paid");
            expect(InvalidTimestampException.class, () -> producer.send(early).get());
            expect(InvalidTopicException.class, () -> producer.send(new ProducerRecord<>("a/b", "paid")).get());
            // The rejected batches must not leave the idempotent producer unusable.
            Main.assertEqual(producer.send(new ProducerRecord<>("valid", "paid")).get().offset(), 0L);
        } catch (InterruptedException | ExecutionException error) {
            throw new AssertionError(error);
        }
        try (var producer = Main.producer(Map.of("transactional.id", "payments", "transaction.timeout.ms", 3_600_001))) {
            // The client has no exception class for INVALID_TRANSACTION_TIMEOUT.
            expect(KafkaException.class, producer::initTransactions);
        }
    }

    private static void checkConsumer() {
        var partition = new TopicPartition("small", 0);
        try (var consumer = Main.consumer(
                Map.of("group.id", "errors", "auto.offset.reset", "none", "enable.auto.commit", false))) {
            consumer.assign(List.of(partition));
            expect(NoOffsetForPartitionException.class, () -> pollForever(consumer));
            consumer.seek(partition, 99);
            expect(OffsetOutOfRangeException.class, () -> pollForever(consumer));
            var offsets = Map.of(partition, new OffsetAndMetadata(0, "x".repeat(5000)));
            expect(OffsetMetadataTooLarge.class, () -> consumer.commitSync(offsets));
        }
        expect(InvalidTopicException.class, () -> subscribe("a/b", Map.of("group.id", "errors")));
        expect(InvalidSessionTimeoutException.class, () -> subscribe("small",
                Map.of("group.id", "errors", "session.timeout.ms", 100, "heartbeat.interval.ms", 30)));

        Map<String, Object> twin = Map.of(
                "group.id", "twins", "group.instance.id", "twin", "heartbeat.interval.ms", 200, "enable.auto.commit", false);
        try (var first = Main.consumer(twin); var second = Main.consumer(twin)) {
            join(first);
            join(second);
            expect(FencedInstanceIdException.class, () -> pollForever(first));
        }

        try (var member = Main.consumer(Map.of("group.id", "mixed"))) {
            join(member);
            String other = "org.apache.kafka.clients.consumer.RoundRobinAssignor";
            expect(InconsistentGroupProtocolException.class, () -> subscribe("small",
                    Map.of("group.id", "mixed", "partition.assignment.strategy", other)));
        }
    }

    private static void join(KafkaConsumer<String, String> member) {
        member.subscribe(List.of("small"));
        while (member.assignment().isEmpty()) {
            member.poll(Main.POLL);
        }
    }

    static void subscribe(String topic, Map<String, Object> settings) {
        try (var consumer = Main.consumer(settings)) {
            consumer.subscribe(List.of(topic));
            pollForever(consumer);
        }
    }

    /** Returns only by an exception. The test runner enforces the timeout. */
    private static void pollForever(KafkaConsumer<String, String> consumer) {
        while (true) {
            consumer.poll(Main.POLL);
        }
    }
}
