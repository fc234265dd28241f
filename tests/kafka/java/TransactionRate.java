import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;

/**
 * The client of benches/transactions.py. The argument is the number of producers. For each file round.0,
 * round.1, … that appears with the text `RECORDS SECONDS`, it prints the transactions per second.
 */
public final class TransactionRate {
    private static final String VALUE = "x".repeat(100);

    public static void main(String[] arguments) throws Exception {
        List<KafkaProducer<String, String>> producers = new ArrayList<>();
        for (int index = 0; index < Integer.parseInt(arguments[0]); index++) {
            producers.add(Main.producer(Map.of("transactional.id", "bench-" + index)));
            producers.get(index).initTransactions();
        }
        for (int round = 0; ; round++) {
            Path file = Path.of("round." + round);
            while (!Files.exists(file)) {
                Thread.sleep(20);
            }
            String[] sizes = Files.readString(file).split(" ");
            List<Callable<Double>> tasks = new ArrayList<>();
            producers.forEach(it -> tasks.add(() -> rate(it, Integer.parseInt(sizes[0]), Integer.parseInt(sizes[1]))));
            var threads = Executors.newCachedThreadPool();
            var results = threads.invokeAll(tasks);
            threads.shutdown();
            double total = 0;
            for (var result : results) {
                total += result.get();
            }
            System.out.println(Math.round(total * 10) / 10.0);
        }
    }

    /** A commit fails unless all its records were written. */
    private static double rate(KafkaProducer<String, String> producer, int records, int seconds) {
        long began = System.nanoTime(), transactions = 0;
        for (; System.nanoTime() - began < seconds * 1e9; transactions++) {
            producer.beginTransaction();
            for (int index = 0; index < records; index++) {
                producer.send(new ProducerRecord<>("bench", index % 3, null, VALUE));
            }
            producer.commitTransaction();
        }
        return transactions * 1e9 / (System.nanoTime() - began);
    }
}
