import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.AlterConfigOp.OpType;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.header.Header;
import org.apache.kafka.common.header.internals.RecordHeader;

/** Tries values for every topic setting that a single broker lists, and its limits. Prints `case<TAB>outcome`. */
final class Probe {
    private static final String NUMBERS = "|x|1.5|-3|-2|-1|0|1| +07 |3|4|1048575|1048576|2147483647|2147483648";
    private static final Admin ADMIN = Main.admin();
    private static int topics;

    static void run() throws Exception {
        Config defaults = read(topic(Map.of()));
        for (ConfigEntry setting : defaults.entries()) {
            print("default " + setting.name(), () -> setting.type() + " " + setting.value());
            setting(setting);
        }
        topics();
        records();
        groups();
        ADMIN.close();
    }

    private static String[] values(ConfigEntry setting) {
        if (setting.name().equals("message.timestamp.before.max.ms")) {
            // Quipu rejects every limit, so one stands for all.
            return new String[] {"", "x", "-1", "600000", "9223372036854775807", "9223372036854775808"};
        }
        String values = switch (setting.type()) {
            case BOOLEAN -> "|true|false|FALSE|1";
            case INT -> NUMBERS + (setting.name().endsWith(".level") ? "|-131073|-131072|9|10|17|18|22|23" : "");
            case LONG -> NUMBERS + "|-9223372036854775808|9223372036854775807|9223372036854775808";
            case DOUBLE -> "|x|-0.1|0|0.01|.50|1e-1|1|1.1";
            case LIST -> "|x|none|delete|compact|Compact|compact,delete|delete, compact|compact,compact|compact,|*|0:1,1:2|0:|*,0:1";
            default -> "|x|none|producer|uncompressed|gzip|snappy|lz4|zstd|ZSTD|CreateTime|LogAppendTime|createtime";
        };
        return values.split("\\|");
    }

    private static void setting(ConfigEntry setting) throws Exception {
        String name = setting.name(), altered = topic(Map.of());
        for (String value : values(setting)) {
            print("create " + name + "=" + value, () -> own(topic(Map.of(name, value)), name));
            print("alter " + name + "=" + value, () -> alter(altered, name, OpType.SET, value));
        }
        print("alter " + name + " DELETE", () -> alter(altered, name, OpType.DELETE, null));
        String item = name.equals("cleanup.policy") ? "compact" : "0:1";
        for (OpType operation : List.of(OpType.APPEND, OpType.SUBTRACT)) {
            print("alter " + name + " " + operation, () -> alter(altered, name, operation, item));
        }
    }

    private static void topics() {
        for (String name : List.of("", ".", "..", "...", "a b", "a/b", "é", "-", "_a", "__a", "A.b-c", "__audit")) {
            print("limit topic name=" + name, () -> validate(new NewTopic(name, 1, (short) 1)));
        }
        limit("topic name length", it -> validate(new NewTopic("n".repeat(it), 1, (short) 1)), 249, 250);
        limit("partitions", it -> validate(new NewTopic("n", it, (short) 1)), -2, -1, 0, 10_000, 10_001);
        limit("replicas", it -> validate(new NewTopic("n", 1, (short) it)), -2, -1, 0, 1, 2);
        limit("minimum lag with a maximum of 5000", it -> validate(new NewTopic("n", 1, (short) 1)
                .configs(Map.of("min.compaction.lag.ms", "" + it, "max.compaction.lag.ms", "5000"))), 5000, 5001);
    }

    private static void records() throws Exception {
        String plain = topic(Map.of()), large = topic(Map.of("max.message.bytes", "10485760"));
        String strict = topic(Map.of("max.message.bytes", "500", "message.timestamp.after.max.ms", "600000"));
        // A batch of about 1 MiB has 72 bytes in addition to its value, and one of 8 MiB has 74.
        limit("batch bytes", it -> send(plain, "none", it - 72, 0, 0), 1 << 20, 1_048_588, 1_048_589);
        limit("batch bytes of 10 MiB allowed", it -> send(large, "none", it - 74, 0, 0), 8 << 20, (8 << 20) + 1, 11 << 20);
        limit("value bytes of 500 allowed", it -> send(strict, "none", it, 0, 0), 400, 600, 2000);
        limit("decompressed bytes", it -> send(plain, "gzip", it, 0, 0), 7 << 20, 9 << 20);
        limit("headers", it -> send(plain, "none", 1, it, 0), 1000, 2004, 65_536, 65_537);
        limit("minutes ahead", it -> send(plain, "none", 1, 0, it), -100_000, 59, 65);
        limit("minutes ahead of 10 allowed", it -> send(strict, "none", 1, 0, it), -15, -5, 5, 15);
        print("limit compaction without a key", () -> send(topic(Map.of("cleanup.policy", "compact")), "none", 1, 0, 0));
        var partition = new TopicPartition(topic(Map.of()), 0);
        limit("offset of the largest timestamp after minute", it -> {
            send(partition.topic(), "none", 1, 0, it);
            return ADMIN.listOffsets(Map.of(partition, OffsetSpec.maxTimestamp())).all().get().get(partition).offset();
        }, 10, 30, 20);
    }

    private static void groups() throws Exception {
        var partition = new TopicPartition(topic(Map.of()), 0);
        limit("offset metadata bytes", it -> commit("g", partition, "m".repeat(it)), 4096, 4097);
        limit("group id length", it -> commit("g".repeat(it), partition, ""), 255, 256);
        limit("transactional id length", it -> begin("t".repeat(it), 60_000), 255, 256);
        limit("transaction timeout", it -> begin("t" + it, it), 1, 3_600_000, 3_600_001);
        limit("session timeout", it -> {
            try (var consumer = Main.consumer(Map.of("group.id", "s" + it, "session.timeout.ms", it))) {
                consumer.subscribe(List.of(partition.topic()));
                while (consumer.assignment().isEmpty()) {
                    consumer.poll(Main.POLL);
                }
                return null;
            }
        }, 5999, 6000, 1_800_000, 1_800_001);
    }

    private interface Attempt {
        Object with(int number) throws Exception;
    }

    private static void limit(String name, Attempt attempt, int... numbers) {
        for (int number : numbers) {
            print("limit " + name + "=" + number, () -> attempt.with(number));
        }
    }

    private static void print(String name, Callable<Object> attempt) {
        try {
            Object result = attempt.call();
            System.out.println(name + "\t" + (result == null ? "accepted" : result));
        } catch (Exception error) {
            System.out.println(name + "\t" + (error.getCause() == null ? error : error.getCause()).getClass().getSimpleName());
        }
    }

    private static Object validate(NewTopic topic) throws Exception {
        return ADMIN.createTopics(List.of(topic), new CreateTopicsOptions().validateOnly(true)).all().get();
    }

    private static String topic(Map<String, String> settings) throws Exception {
        String name = "t" + topics++;
        ADMIN.createTopics(List.of(new NewTopic(name, 1, (short) 1).configs(settings))).all().get();
        while (!ADMIN.listTopics().names().get().contains(name)) {
            Thread.sleep(5);
        }
        return name;
    }

    private static String alter(String topic, String name, OpType operation, String value) throws Exception {
        change(topic, name, operation, value);
        // Kafka's broker applies changes after the response, in order. So wait for a later change.
        String mark = "" + (60_000 + topics++);
        change("t0", "retention.ms", OpType.SET, mark);
        while (!read("t0").get("retention.ms").value().equals(mark)) {
            Thread.sleep(5);
        }
        return own(topic, name);
    }

    private static void change(String topic, String name, OpType operation, String value) throws Exception {
        var change = new AlterConfigOp(new ConfigEntry(name, value), operation);
        ADMIN.incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.TOPIC, topic), List.of(change))).all().get();
    }

    private static Config read(String topic) throws Exception {
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, topic);
        return ADMIN.describeConfigs(List.of(resource)).all().get().get(resource);
    }

    private static String own(String topic, String name) throws Exception {
        ConfigEntry entry = read(topic).get(name);
        return entry.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG ? "'" + entry.value() + "'" : "not set";
    }

    private static Object send(String topic, String codec, int bytes, int headers, int minutes) throws Exception {
        List<Header> all = Collections.nCopies(headers, new RecordHeader("h", null));
        try (var producer = Main.producer(Map.of("max.request.size", 16 << 20, "compression.type", codec))) {
            long time = System.currentTimeMillis() + minutes * 60_000L;
            producer.send(new ProducerRecord<>(topic, 0, time, null, "x".repeat(bytes), all)).get();
            return null;
        }
    }

    private static Object commit(String group, TopicPartition partition, String metadata) throws Exception {
        return ADMIN.alterConsumerGroupOffsets(group, Map.of(partition, new OffsetAndMetadata(0, metadata))).all().get();
    }

    private static Object begin(String id, int timeout) {
        try (var producer = Main.producer(Map.of("transactional.id", id, "transaction.timeout.ms", timeout))) {
            producer.initTransactions();
            return null;
        }
    }
}
