import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.TransactionState;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.errors.InvalidProducerEpochException;
import org.apache.kafka.common.errors.UnknownProducerIdException;

/** A producer whose transactions time out. The topic's name is also its transactional id. */
final class AfterTimeout {
    static void check(String topic) throws Exception {
        try (var producer = Main.producer(Map.of("transactional.id", topic, "transaction.timeout.ms", 5000))) {
            producer.initTransactions();

            // After a failed record, the client requests the next epoch when it aborts.
            timeOut(producer, topic);
            failAndAbort(producer, topic, 0, InvalidProducerEpochException.class);
            try {
                commit(producer, topic, "first");
            } catch (KafkaException error) {
                // The client completes a record's future before it notes the failure, so the abort can be first.
                System.err.println("the client has kept its epoch: " + error);
                producer.abortTransaction();
                commit(producer, topic, "first");
            }

            // Otherwise it keeps its epoch until the next transaction fails.
            timeOut(producer, topic);
            producer.abortTransaction();
            producer.beginTransaction();
            failAndAbort(producer, topic, 0, UnknownProducerIdException.class);
            commit(producer, topic, "second");

            // The coordinator rejects a partition that is new to the transaction.
            timeOut(producer, topic);
            failAndAbort(producer, topic, 1, UnknownProducerIdException.class);
            commit(producer, topic, "third");
        }
    }

    private static void timeOut(KafkaProducer<String, String> producer, String topic) throws Exception {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, 0, null, "timed out")).get();
        try (var admin = Main.admin()) {
            while (admin.listTransactions().all().get().stream()
                    .noneMatch(it -> it.transactionalId().equals(topic) && it.state() == TransactionState.COMPLETE_ABORT)) {
                Thread.sleep(Main.POLL.toMillis());
            }
        }
    }

    private static void failAndAbort(KafkaProducer<String, String> producer, String topic, int partition, Class<?> expected)
            throws Exception {
        try {
            producer.send(new ProducerRecord<>(topic, partition, null, "rejected")).get();
            throw new AssertionError("the record was accepted");
        } catch (ExecutionException error) {
            Main.assertEqual(error.getCause().getClass(), expected);
        }
        producer.abortTransaction();
    }

    private static void commit(KafkaProducer<String, String> producer, String topic, String value) {
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, 0, null, value));
        producer.commitTransaction();
    }
}
