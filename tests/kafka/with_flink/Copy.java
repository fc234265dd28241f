import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.apache.flink.api.common.eventtime.WatermarkStrategy;
import org.apache.flink.api.common.serialization.SerializationSchema;
import org.apache.flink.api.common.typeinfo.TypeInformation;
import org.apache.flink.api.common.typeinfo.Types;
import org.apache.flink.configuration.Configuration;
import org.apache.flink.connector.base.DeliveryGuarantee;
import org.apache.flink.connector.kafka.sink.KafkaRecordSerializationSchema;
import org.apache.flink.connector.kafka.sink.KafkaSink;
import org.apache.flink.connector.kafka.sink.TransactionNamingStrategy;
import org.apache.flink.connector.kafka.source.KafkaSource;
import org.apache.flink.connector.kafka.source.reader.deserializer.KafkaRecordDeserializationSchema;
import org.apache.flink.streaming.api.environment.StreamExecutionEnvironment;
import org.apache.flink.streaming.api.operators.AbstractStreamOperator;
import org.apache.flink.streaming.api.operators.OneInputStreamOperator;
import org.apache.flink.streaming.runtime.streamrecord.StreamRecord;
import org.apache.flink.util.Collector;
import org.apache.kafka.clients.consumer.ConsumerRecord;

/**
 * Writes the same records as the command `copy` of ../clients.py, in a local Flink cluster. Arguments: the
 * name, the sink's TransactionNamingStrategy, and optionally a checkpoint to restore.
 */
public final class Copy {
    public static void main(String[] arguments) throws Exception {
        String name = arguments[0], servers = System.getenv("KAFKA_SERVERS");
        var settings = Configuration.fromMap(Map.of(
                "execution.checkpointing.interval", "1s",
                "execution.checkpointing.dir", Path.of(name).toUri().toString(),
                "execution.checkpointing.externalized-checkpoint-retention", "RETAIN_ON_CANCELLATION",
                "io.tmp.dirs", Path.of("").toAbsolutePath().toString(),
                "jobmanager.bind-host", "127.0.0.1",
                "rest.bind-address", "127.0.0.1"));
        if (arguments.length > 2) {
            settings.setString("execution.state-recovery.path", arguments[2]);
        }
        var source = KafkaSource.<String>builder()
                .setBootstrapServers(servers)
                .setTopics(name + "-in")
                .setGroupId(name)
                .setDeserializer(new Transform())
                .build();
        var sink = KafkaSink.<String>builder()
                .setBootstrapServers(servers)
                .setDeliveryGuarantee(DeliveryGuarantee.EXACTLY_ONCE)
                .setTransactionalIdPrefix(name)
                .setTransactionNamingStrategy(TransactionNamingStrategy.valueOf(arguments[1]))
                .setRecordSerializer(serializer(name + "-out"))
                .build();
        var job = StreamExecutionEnvironment.createLocalEnvironment(1, settings);
        job.fromSource(source, WatermarkStrategy.noWatermarks(), "in").transform("hold", Types.STRING, new Hold()).sinkTo(sink);
        job.execute();
    }

    static final class Transform implements KafkaRecordDeserializationSchema<String> {
        @Override
        public void deserialize(ConsumerRecord<byte[], byte[]> record, Collector<String> out) {
            out.collect(record.partition() + " copy of " + new String(record.value()));
        }

        @Override
        public TypeInformation<String> getProducedType() {
            return Types.STRING;
        }
    }

    /** The key or the value of a line `key value`. */
    record Field(int index) implements SerializationSchema<String> {
        @Override
        public byte[] serialize(String line) {
            return line.split(" ", 2)[index].getBytes();
        }
    }

    static KafkaRecordSerializationSchema<String> serializer(String topic) {
        return KafkaRecordSerializationSchema.<String>builder()
                .setTopic(topic)
                .setKeySerializationSchema(new Field(0))
                .setValueSerializationSchema(new Field(1))
                .build();
    }

    /**
     * If the file `hold` exists, blocks the task right after its next snapshot with records, and prints
     * `holding CHECKPOINT RECORD`. The checkpoint completes, but the sink in the same task cannot commit.
     */
    static final class Hold extends AbstractStreamOperator<String> implements OneInputStreamOperator<String, String> {
        private String latest;

        @Override
        public void processElement(StreamRecord<String> record) {
            latest = record.getValue();
            output.collect(record);
        }

        @Override
        public void prepareSnapshotPreBarrier(long checkpoint) {
            if (latest != null && Files.exists(Path.of("hold"))) {
                System.out.println("holding " + checkpoint + " " + latest);
                var mailbox = getContainingTask().getMailboxExecutorFactory().createExecutor(0);
                mailbox.execute(() -> Thread.sleep(Long.MAX_VALUE), "hold");
            }
            latest = null;
        }
    }
}
