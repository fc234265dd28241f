// Runs Kafka's load tools on request in one JVM, so that start-up and JIT compilation happen once.
//
//   java -Xms1g -Xmx1g -XX:+UseParallelGC -cp 'KAFKA_JARS/*' Driver.java
//
// Each line of standard input is a request. Each gets one line on standard output: `ok JSON` or
// `error TEXT`. The tools' own output goes to standard error. The program ends with its input.
//
//   payloads random|json FILE                             writes 10,000 lines of 1 KiB
//   create SERVERS TOPIC PARTITIONS [SETTING=VALUE...]    three replicas; waits for the leaders
//   delete SERVERS TOPIC
//   produce SERVERS TOPIC RECORDS FILE [PROPERTY=VALUE...]    ProducerPerformance with acks=all
//   consume SERVERS TOPIC RECORDS                         ConsumerPerformance in a new group
//
// `produce` answers with per_second, mean_ms, max_ms, p50_ms, p99_ms and p999_ms. `consume` answers
// with per_second, which excludes the time to join the group. Both fail if a record is missing.

import java.io.*;
import java.nio.file.*;
import java.time.Instant;
import java.util.*;
import java.util.concurrent.*;
import java.util.regex.*;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.errors.*;
import org.apache.kafka.common.utils.Exit;
import org.apache.kafka.tools.ConsumerPerformance;
import org.apache.kafka.tools.ProducerPerformance;

public class Driver {
    static final int RECORD_BYTES = 1024;
    // The producer picks lines at random. In a batch of 128 records, 0.6 % repeat an earlier one.
    static final int PAYLOADS = 10_000;
    static final Pattern PRODUCED = Pattern.compile(
        "(\\d+) records sent, (\\S+) records/sec \\(.*\\), (\\S+) ms avg latency, "
            + "(\\S+) ms max latency, (\\d+) ms 50th, \\d+ ms 95th, (\\d+) ms 99th, (\\d+) ms");
    static final Pattern CONSUMED =
        Pattern.compile("(?m), (\\d+), [\\d.]+, \\d+, \\d+, [\\d.]+, ([\\d.]+)$");

    interface Tool {
        void main(String[] words) throws Exception;
    }

    public static void main(String[] unused) throws IOException {
        Locale.setDefault(Locale.ROOT);
        Exit.setExitProcedure((status, message) -> {
            throw new IllegalStateException("the tool exited with status " + status);
        });
        var answers = System.out;
        System.setOut(System.err);
        var requests = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = requests.readLine()) != null; ) {
            System.err.println("> " + line);
            try {
                answers.println("ok {" + answer(new Scanner(line)) + "}");
            } catch (Exception error) {
                error.printStackTrace();
                answers.println("error " + error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    static String answer(Scanner words) throws Exception {
        return switch (words.next()) {
            case "payloads" -> payloads(words.next(), Path.of(words.next()));
            case "create" -> create(words.next(), words.next(), words.nextInt(), words);
            case "delete" -> delete(words.next(), words.next());
            case "produce" -> produce(words.next(), words.next(), words.nextLong(), words);
            case "consume" -> consume(words.next(), words.next(), words.nextLong());
            default -> throw new IllegalArgumentException("unknown request; see Driver.java");
        };
    }

    static String create(String servers, String name, int partitions, Scanner words)
            throws Exception {
        var settings = new HashMap<String, String>();
        words.forEachRemaining(it -> settings.put(it.split("=")[0], it.split("=")[1]));
        var topic = new NewTopic(name, partitions, (short) 3).configs(settings);
        var ends = new HashMap<TopicPartition, OffsetSpec>();
        for (int at = 0; at < partitions; at++) {
            ends.put(new TopicPartition(name, at), OffsetSpec.latest());
        }
        try (var admin = Admin.create(Map.of("bootstrap.servers", servers))) {
            retry(() -> admin.createTopics(List.of(topic)).all().get());
            // Only leaders answer this request.
            retry(() -> admin.listOffsets(ends).all().get());
        }
        return "";
    }

    // Brokers need a moment to register, and to learn of a topic.
    static void retry(Callable<?> call) throws Exception {
        var deadline = Instant.now().plusSeconds(60);
        while (true) {
            try {
                call.call();
                return;
            } catch (ExecutionException error) {
                boolean isTemporary = error.getCause() instanceof RetriableException
                    || error.getCause() instanceof InvalidReplicationFactorException;
                if (!isTemporary || Instant.now().isAfter(deadline)) throw error;
                Thread.sleep(100);
            }
        }
    }

    static String delete(String servers, String topic) throws Exception {
        try (var admin = Admin.create(Map.of("bootstrap.servers", servers))) {
            admin.deleteTopics(List.of(topic)).all().get();
        }
        return "";
    }

    static String produce(String servers, String topic, long records, Scanner words)
            throws Exception {
        var more = "--payload-file " + words.next() + " --throughput -1 --command-property "
            + "acks=all " + String.join(" ", words.tokens().toList());
        var it = run(ProducerPerformance::main, PRODUCED, servers, topic, records, more);
        return ("\"per_second\":%s,\"mean_ms\":%s,\"max_ms\":%s,"
                + "\"p50_ms\":%s,\"p99_ms\":%s,\"p999_ms\":%s").formatted(
            it.group(2), it.group(3), it.group(4), it.group(5), it.group(6), it.group(7));
    }

    static String consume(String servers, String topic, long records) throws Exception {
        var more = "--timeout 30000 --group " + UUID.randomUUID();
        var it = run(ConsumerPerformance::main, CONSUMED, servers, topic, records, more);
        return "\"per_second\":" + it.group(2);
    }

    // Returns the tool's summary, whose first group is the number of records that succeeded.
    static Matcher run(
            Tool tool, Pattern summary, String servers, String topic, long records, String more)
            throws Exception {
        var output = new ByteArrayOutputStream();
        System.setOut(new PrintStream(output));
        try {
            var line = "--bootstrap-server %s --topic %s --num-records %d %s";
            tool.main(line.formatted(servers, topic, records, more).split(" "));
        } finally {
            System.setOut(System.err);
            System.err.print(output);
        }
        var found = summary.matcher(output.toString());
        if (!found.find() || Long.parseLong(found.group(1)) < records) {
            throw new IOException("expected a summary of " + records + " records: " + output);
        }
        return found;
    }

    static String payloads(String kind, Path file) throws IOException {
        var random = new Random(1);
        var lines = new ArrayList<String>();
        while (lines.size() < PAYLOADS) {
            lines.add(switch (kind) {
                case "random" -> text(random, RECORD_BYTES);
                case "json" -> order(random);
                default -> throw new IllegalArgumentException("expected random or json: " + kind);
            });
        }
        Files.write(file, lines);
        return "";
    }

    static String text(Random random, int length) {
        var bytes = new byte[length];
        random.nextBytes(bytes);
        return Base64.getEncoder().encodeToString(bytes).substring(0, length);
    }

    static String order(Random random) {
        var first = pick(random, "Ada Ben Chen Dara Emil Fatima Goran Hana Ivan Julia Kofi Lena");
        var last = pick(random, "Adams Bauer Costa Dubois Evans Garcia Ito Khan Novak Okafor");
        var order = new StringBuilder("""
            {"order_id":"%s","created_at":"%s","status":"%s","customer":{"id":"%s",\
            "name":"%s %s","email":"%s%d@example.com"},"shipping":{"street":"%d %s Street",\
            "city":"%s","postal_code":"%05d","method":"%s"},\
            "payment":{"method":"%s","currency":"%s","reference":"%s"},"items":[""".formatted(
            id(random), Instant.ofEpochMilli(1_790_000_000_000L + random.nextInt(86_400_000)),
            pick(random, "placed paid packed shipped delivered cancelled"), id(random),
            first, last, (first + "." + last).toLowerCase(), random.nextInt(1000),
            random.nextInt(1, 400), pick(random, "High Station Church Mill Park Market Bridge"),
            pick(random, "Berlin Lagos Lima London Madrid Mumbai Osaka Paris Sydney Toronto"),
            random.nextInt(100_000), pick(random, "standard express pickup"),
            pick(random, "card invoice transfer wallet"), pick(random, "EUR USD GBP JPY"),
            text(random, 72)));
        while (order.length() < RECORD_BYTES - 120) {
            order.append("""
                {"sku":"SKU-%06d","name":"%s %s %s","quantity":%d,"unit_price":%d.%02d},\
                """.formatted(
                random.nextInt(1_000_000), pick(random, "black white red green blue grey"),
                pick(random, "cotton steel oak leather glass ceramic"),
                pick(random, "lamp chair mug shelf jacket bottle table basket clock"),
                random.nextInt(1, 6), random.nextInt(300), random.nextInt(100)));
        }
        order.deleteCharAt(order.length() - 1).append("],\"signature\":\"");
        return order + text(random, RECORD_BYTES - order.length() - 2) + "\"}";
    }

    static UUID id(Random random) {
        return new UUID(random.nextLong(), random.nextLong());
    }

    static String pick(Random random, String words) {
        var choices = words.split(" ");
        return choices[random.nextInt(choices.length)];
    }
}
