import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListOffsetsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.common.IsolationLevel;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;

/**
 * Calls of the admin client. A call that is rejected prints its exception, and exits with 1.
 *
 * <pre>
 * create TOPIC NAME=VALUE...  Creates a topic with one partition.
 * alter TOPIC NAME=VALUE...   Changes settings.
 * describe TOPIC NAME...      Prints NAME=VALUE for each setting.
 * offsets TOPIC SPEC...       Prints the committed offset and its timestamp for each time or name.
 * </pre>
 */
public record Tiered(Admin admin, String topic) {
    public static void main(String[] arguments) throws Exception {
        List<String> rest = List.of(arguments).subList(2, arguments.length);
        try (var admin = Admin.create(Map.of("bootstrap.servers", System.getenv("KAFKA_SERVERS")))) {
            var calls = new Tiered(admin, arguments[1]);
            switch (arguments[0]) {
                case "create" -> calls.create(rest);
                case "alter" -> calls.alter(rest);
                case "describe" -> calls.describe(rest);
                case "offsets" -> calls.offsets(rest);
                default -> throw new IllegalArgumentException("unknown command " + arguments[0]);
            }
        } catch (ExecutionException error) {
            System.err.println(error.getCause());
            System.exit(1);
        }
    }

    void create(List<String> settings) throws Exception {
        Map<String, String> configs = new HashMap<>();
        settings.stream().map(Tiered::entry).forEach(it -> configs.put(it.name(), it.value()));
        admin.createTopics(List.of(new NewTopic(topic, 1, (short) 3).configs(configs))).all().get();
    }

    void alter(List<String> settings) throws Exception {
        var changes = settings.stream().map(it -> new AlterConfigOp(entry(it), AlterConfigOp.OpType.SET)).toList();
        admin.incrementalAlterConfigs(Map.of(resource(), changes)).all().get();
    }

    void describe(List<String> names) throws Exception {
        var config = admin.describeConfigs(List.of(resource())).all().get().get(resource());
        for (String name : names) {
            System.out.println(name + "=" + config.get(name).value());
        }
    }

    void offsets(List<String> specs) throws Exception {
        var partition = new TopicPartition(topic, 0);
        var options = new ListOffsetsOptions(IsolationLevel.READ_COMMITTED);
        for (String spec : specs) {
            var found = admin.listOffsets(Map.of(partition, spec(spec)), options).partitionResult(partition).get();
            System.out.println(found.offset() + " " + found.timestamp());
        }
    }

    ConfigResource resource() {
        return new ConfigResource(ConfigResource.Type.TOPIC, topic);
    }

    static ConfigEntry entry(String setting) {
        String[] parts = setting.split("=", 2);
        return new ConfigEntry(parts[0], parts[1]);
    }

    static OffsetSpec spec(String text) {
        return switch (text) {
            case "earliest" -> OffsetSpec.earliest();
            case "latest" -> OffsetSpec.latest();
            case "max-timestamp" -> OffsetSpec.maxTimestamp();
            case "earliest-local" -> OffsetSpec.earliestLocal();
            case "latest-tiered" -> OffsetSpec.latestTiered();
            case "earliest-pending-upload" -> OffsetSpec.earliestPendingUpload();
            default -> OffsetSpec.forTimestamp(Long.parseLong(text));
        };
    }
}
