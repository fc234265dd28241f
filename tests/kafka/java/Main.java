import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.StringJoiner;
import java.util.concurrent.Future;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.KafkaException;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

/** The commands of ../clients.py, with kafka-clients. */
public final class Main {
    static final Duration POLL = Duration.ofMillis(200);

    public static void main(String[] arguments) {
        List<String> rest = List.of(arguments).subList(1, arguments.length);
        try {
            switch (arguments[0]) {
                case "produce" -> produce(rest.get(0), rest.subList(1, rest.size()));
                case "consume" -> consume(rest.get(0), rest.subList(1, rest.size()));
                case "count" -> count(rest.get(0), rest.get(1));
                case "member" -> new Member(rest.get(0), rest.get(2)).run(rest.get(1));
                case "copy" -> Copy.run(rest.get(0), rest.get(1));
                case "open" -> leaveOpen(rest.get(0), rest.get(1));
                case "errors" -> BadInput.check();
                case "denied" -> Denied.check();
                case "console" -> WebConsole.check();
                case "probe" -> Probe.run();
                case "timeout" -> AfterTimeout.check(rest.get(0));
                default -> throw new IllegalArgumentException("unknown command " + arguments[0]);
            }
        } catch (Exception | AssertionError error) {
            error.printStackTrace();
            System.exit(1);
        }
    }

    static Admin admin() {
        return Admin.create(withServers(Map.of()));
    }

    /** The producer is idempotent by default. */
    static KafkaProducer<String, String> producer(Map<String, Object> settings) {
        return new KafkaProducer<>(withServers(settings), new StringSerializer(), new StringSerializer());
    }

    static KafkaConsumer<String, String> consumer(Map<String, Object> settings) {
        return new KafkaConsumer<>(withServers(settings), new StringDeserializer(), new StringDeserializer());
    }

    static Map<String, Object> login(String password) {
        String mechanism = System.getenv().getOrDefault("KAFKA_MECHANISM", "PLAIN");
        String name = mechanism.equals("PLAIN") ? "plain.PlainLoginModule" : "scram.ScramLoginModule";
        String module = "org.apache.kafka.common.security." + name + " required username='%s' password='%s';";
        return Map.of(
                "security.protocol", "SASL_SSL",
                "ssl.truststore.type", "PEM",
                "ssl.truststore.location", System.getenv("KAFKA_CA"),
                "sasl.mechanism", mechanism,
                "sasl.jaas.config", module.formatted(System.getenv("KAFKA_USER"), password));
    }

    static void assertEqual(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) {
            throw new AssertionError("expected " + expected + ", but got " + actual);
        }
    }

    private static Map<String, Object> withServers(Map<String, Object> settings) {
        Map<String, Object> all = new HashMap<>();
        all.put("bootstrap.servers", System.getenv("KAFKA_SERVERS"));
        if (System.getenv("KAFKA_USER") != null) {
            all.putAll(login(System.getenv("KAFKA_PASSWORD")));
        }
        if (System.getenv("KAFKA_JWT_FILE") != null) {
            all.putAll(JwtFile.settings());
        }
        all.putAll(settings);
        return all;
    }

    private static void leaveOpen(String topic, String id) throws Exception {
        var producer = producer(Map.of("transactional.id", id, "transaction.timeout.ms", 900_000));
        producer.initTransactions();
        producer.beginTransaction();
        producer.send(new ProducerRecord<>(topic, "open")).get();
        // Closing the producer would abort the transaction.
        System.exit(0);
    }

    private static void produce(String prefix, List<String> codecs) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        List<String[]> pairs = input.lines().map(line -> line.split("\t", -1)).toList();
        for (String codec : codecs) {
            try (var producer = producer(Map.of("compression.type", codec))) {
                List<Future<RecordMetadata>> receipts = new ArrayList<>();
                for (String[] pair : pairs) {
                    String value = pair[1].isEmpty() ? null : pair[1];
                    var record = new ProducerRecord<>(prefix + "-" + codec, pair[0], value);
                    record.headers().add("origin", "kafka".getBytes(StandardCharsets.UTF_8));
                    receipts.add(producer.send(record));
                }
                for (int index = 0; index < receipts.size(); index++) {
                    assertEqual(receipts.get(index).get().offset(), (long) index);
                }
            }
        }
    }

    private static void count(String topic, String key) throws InterruptedException {
        try (var producer = producer(Map.of())) {
            int partitions = producer.partitionsFor(topic).size();
            for (int sent = 0; !Files.exists(Path.of(topic + ".stop")); sent++) {
                String number = String.valueOf(sent / partitions);
                producer.send(new ProducerRecord<>(topic, sent % partitions, key, number), (receipt, error) -> {
                    if (error != null) {
                        error.printStackTrace();
                        System.exit(1);
                    }
                    long now = System.currentTimeMillis();
                    System.out.println(receipt.partition() + " " + number + " " + receipt.offset() + " " + now);
                });
                Thread.sleep(3);
            }
        }
    }

    static final class RebalanceLog implements ConsumerRebalanceListener {
        @Override
        public void onPartitionsRevoked(Collection<TopicPartition> partitions) {
            System.err.println("revoked " + System.currentTimeMillis());
        }

        @Override
        public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
            var indexes = partitions.stream().map(it -> String.valueOf(it.partition())).toList();
            System.err.println("assigned " + System.currentTimeMillis() + " " + String.join(" ", indexes));
        }
    }

    private static void consume(String group, List<String> topics) {
        Map<String, Object> settings = new HashMap<>(Map.of(
                "group.id", group,
                "auto.offset.reset", "earliest",
                "session.timeout.ms", 6000,
                "heartbeat.interval.ms", 500,
                "auto.commit.interval.ms", 500));
        if (System.getenv("KAFKA_RACK") != null) {
            settings.putAll(Map.of("client.rack", System.getenv("KAFKA_RACK"), "request.timeout.ms", 5000));
        }
        if (System.getenv("KAFKA_INSTANCE") != null) {
            settings.putAll(Map.of("group.instance.id", System.getenv("KAFKA_INSTANCE"), "session.timeout.ms", 120_000));
        }
        if (System.getenv("KAFKA_READ_COMMITTED") != null) {
            settings.put("isolation.level", "read_committed");
        }
        boolean commitsItself = System.getenv("KAFKA_SYNC_COMMITS") != null;
        settings.put("enable.auto.commit", !commitsItself);
        int assigned = Integer.parseInt(System.getenv().getOrDefault("KAFKA_ASSIGN", "0"));
        if (assigned > 0) {
            settings.remove("auto.offset.reset");
        }
        var consumer = consumer(settings);
        if (assigned > 0) {
            consumer.assign(IntStream.range(0, assigned).mapToObj(it -> new TopicPartition(topics.get(0), it)).toList());
            consumer.seekToBeginning(consumer.assignment());
        } else {
            consumer.subscribe(topics, new RebalanceLog());
        }
        while (true) {
            var records = consumer.poll(POLL);
            for (var record : records) {
                var headers = new StringJoiner(",");
                for (var header : record.headers()) {
                    headers.add(header.key() + "=" + new String(header.value(), StandardCharsets.UTF_8));
                }
                System.out.printf("%s\t%d\t%d\t%d\t%s\t%s\t%s%n",
                        record.topic(), record.partition(), record.offset(), record.timestamp(),
                        record.key(), Objects.requireNonNullElse(record.value(), "NULL"), headers);
            }
            if (commitsItself && !records.isEmpty()) {
                commit(consumer);
            }
        }
    }

    private static void commit(KafkaConsumer<String, String> consumer) {
        try {
            consumer.commitSync();
            System.err.println("committed " + System.currentTimeMillis());
        } catch (KafkaException error) {
            System.err.println("failed " + System.currentTimeMillis() + " " + error);
        }
    }
}
