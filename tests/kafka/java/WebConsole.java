import static java.util.stream.Collectors.toMap;
import static java.util.stream.Collectors.toSet;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ConfigEntry.ConfigSource;
import org.apache.kafka.clients.admin.ConsumerGroupListing;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.clients.admin.DescribeConfigsOptions;
import org.apache.kafka.clients.admin.ListConsumerGroupOffsetsSpec;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.config.ConfigResource;
import org.apache.kafka.common.errors.SecurityDisabledException;

/**
 * Makes the calls behind the pages and actions of kafka-ui (ReactiveAdminClient) and AKHQ (AbstractKafkaWrapper),
 * and checks the figures that they would show.
 */
@SuppressWarnings({"deprecation", "removal"}) // Version 4 deprecates group calls that the consoles use.
final class WebConsole {
    private static final String TOPIC = "orders";
    private static final TopicPartition FULL = new TopicPartition(TOPIC, 0);
    private static final TopicPartition EMPTY = new TopicPartition(TOPIC, 1);
    private static final List<TopicPartition> BOTH = List.of(FULL, EMPTY);
    /** The timestamp of the first record. The records are one second apart. */
    private static final long START = System.currentTimeMillis() - 60_000;

    static void check() throws Exception {
        try (var admin = Main.admin()) {
            var topic = new NewTopic(TOPIC, 2, (short) 3).configs(Map.of("retention.ms", "86400000"));
            admin.createTopics(List.of(topic)).all().get();
            try (var producer = Main.producer(Map.of())) {
                for (int n = 0; n < 10; n++) {
                    producer.send(new ProducerRecord<>(TOPIC, 0, START + n * 1000, "order-" + n, "x".repeat(1000)));
                }
            }
            checkTopics(admin, checkBrokers(admin));
            checkMessages();
            checkGroups(admin);
            checkActions(admin);
        }
    }

    /** Polls, because another node may apply a change later. The test runner enforces the timeout. */
    private static void until(Callable<Boolean> condition) throws Exception {
        while (!condition.call()) {
            Thread.sleep(50);
        }
    }

    private static void checkActions(Admin admin) throws Exception {
        admin.createPartitions(Map.of(TOPIC, NewPartitions.increaseTo(3))).all().get();
        until(() -> admin.describeTopics(List.of(TOPIC)).allTopicNames().get().get(TOPIC).partitions().size() == 3);

        var change = new AlterConfigOp(new ConfigEntry("retention.ms", "3600000"), AlterConfigOp.OpType.SET);
        var resource = new ConfigResource(ConfigResource.Type.TOPIC, TOPIC);
        admin.incrementalAlterConfigs(Map.of(resource, List.of(change))).all().get();
        until(() -> config(admin, ConfigResource.Type.TOPIC, TOPIC).get("retention.ms").value().equals("3600000"));

        var deleted = admin.deleteRecords(Map.of(FULL, RecordsToDelete.beforeOffset(4))).lowWatermarks();
        Main.assertEqual(deleted.get(FULL).get().lowWatermark(), 4L);
        Main.assertEqual(offsets(admin, List.of(FULL), OffsetSpec.earliest()), Map.of(FULL, 4L));

        admin.deleteConsumerGroupOffsets("billing", Set.of(FULL)).all().get();
        Main.assertEqual(admin.listConsumerGroupOffsets("billing").partitionsToOffsetAndMetadata().get(), Map.of());
        admin.deleteConsumerGroups(List.of("native")).all().get();
        Main.assertEqual(admin.listConsumerGroups().all().get().stream().anyMatch(it -> it.groupId().equals("native")), false);

        admin.deleteTopics(List.of(TOPIC)).all().get();
        until(() -> !admin.listTopics().names().get().contains(TOPIC));
    }

    private static Set<Node> checkBrokers(Admin admin) throws Exception {
        var cluster = admin.describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(true));
        Node broker = cluster.controller().get();
        Set<Node> brokers = Set.copyOf(cluster.nodes().get());
        Main.assertEqual(brokers.contains(broker), true);
        var addresses = brokers.stream().map(it -> it.host() + ":" + it.port()).collect(toSet());
        Main.assertEqual(addresses, Set.of(System.getenv("KAFKA_SERVERS").split(",")));
        Main.assertEqual(cluster.clusterId().get().isEmpty(), false);
        cluster.authorizedOperations().get();

        Config config = config(admin, ConfigResource.Type.BROKER, broker.idString());
        Main.assertEqual(config.get("inter.broker.protocol.version").value(), "3.9");
        Main.assertEqual(config.get("delete.topic.enable").value(), "true");
        admin.describeFeatures().featureMetadata().get();
        // kafka-ui concludes from this exception that there are no ACLs.
        BadInput.expect(SecurityDisabledException.class, () -> admin.describeAcls(AclBindingFilter.ANY).values().get());
        return brokers;
    }

    private static void checkTopics(Admin admin, Set<Node> brokers) throws Exception {
        Set<String> names = admin.listTopics(new ListTopicsOptions().listInternal(true)).names().get();
        var partitions = admin.describeTopics(names).allTopicNames().get().get(TOPIC).partitions();
        Main.assertEqual(partitions.size(), 2);
        for (var partition : partitions) {
            Main.assertEqual(brokers.contains(partition.leader()), true);
            Main.assertEqual(Set.copyOf(partition.replicas()), brokers);
            Main.assertEqual(Set.copyOf(partition.isr()), brokers);
        }

        Config config = config(admin, ConfigResource.Type.TOPIC, TOPIC);
        Main.assertEqual(config.get("retention.ms").value(), "86400000");
        Main.assertEqual(config.get("retention.ms").source(), ConfigSource.DYNAMIC_TOPIC_CONFIG);
        Main.assertEqual(config.get("cleanup.policy").value(), "delete");
        Main.assertEqual(config.get("cleanup.policy").source(), ConfigSource.DEFAULT_CONFIG);

        for (Node broker : brokers) {
            Map<TopicPartition, Long> sizes = new HashMap<>();
            for (var directory : admin.describeLogDirs(List.of(broker.id())).allDescriptions().get().get(broker.id()).values()) {
                directory.replicaInfos().forEach((partition, replica) -> sizes.put(partition, replica.size()));
            }
            // Ten values of 1,000 bytes, and their headers.
            Main.assertEqual(sizes.get(FULL) / 1000, 10L);
            Main.assertEqual(sizes.get(EMPTY), 0L);
        }

        Main.assertEqual(offsets(admin, BOTH, OffsetSpec.earliest()), Map.of(FULL, 0L, EMPTY, 0L));
        Main.assertEqual(offsets(admin, BOTH, OffsetSpec.latest()), Map.of(FULL, 10L, EMPTY, 0L));
        Main.assertEqual(offsets(admin, BOTH, OffsetSpec.maxTimestamp()), Map.of(FULL, 9L, EMPTY, -1L));
        Main.assertEqual(offsets(admin, BOTH, OffsetSpec.forTimestamp(START + 2500)), Map.of(FULL, 3L, EMPTY, -1L));
    }

    /** The consoles browse messages with a consumer that has no group. */
    private static void checkMessages() {
        try (var consumer = Main.consumer(Map.of("isolation.level", "read_committed"))) {
            Main.assertEqual(consumer.partitionsFor(TOPIC).size(), 2);
            Main.assertEqual(consumer.beginningOffsets(BOTH), Map.of(FULL, 0L, EMPTY, 0L));
            Main.assertEqual(consumer.endOffsets(BOTH), Map.of(FULL, 10L, EMPTY, 0L));
            var found = consumer.offsetsForTimes(Map.of(FULL, START + 6500)).get(FULL);
            Main.assertEqual(found.timestamp(), START + 7000);
            consumer.assign(BOTH);
            consumer.seek(FULL, found.offset());
            List<String> keys = new ArrayList<>();
            while (consumer.position(FULL) < 10) {
                consumer.poll(Main.POLL).forEach(record -> keys.add(record.key()));
            }
            Main.assertEqual(keys, List.of("order-7", "order-8", "order-9"));
        }
    }

    private static void checkGroups(Admin admin) throws Exception {
        try (var consumer = Main.consumer(Map.of("group.id", "billing", "client.id", "biller", "enable.auto.commit", false))) {
            consumer.subscribe(List.of(TOPIC));
            while (consumer.assignment().isEmpty()) {
                consumer.poll(Main.POLL);
            }
            consumer.commitSync(Map.of(FULL, new OffsetAndMetadata(4)));

            var names = admin.listConsumerGroups().all().get().stream().map(ConsumerGroupListing::groupId).toList();
            var groups = admin.describeConsumerGroups(names).all().get();
            Main.assertEqual(groups.get("native").state().toString(), "Empty");
            var group = groups.get("billing");
            Main.assertEqual(group.state().toString(), "Stable");
            Main.assertEqual(group.partitionAssignor(), "range");
            var members = group.members().stream().map(it -> List.of(it.clientId(), it.assignment().topicPartitions()));
            Main.assertEqual(members.toList(), List.of(List.of("biller", Set.copyOf(BOTH))));
            Main.assertEqual(lag(admin, "billing"), Map.of(FULL, 6L));
        }
        // The test runner has published 21 events and consumed 5 of them with `quipu sub`.
        Main.assertEqual(lag(admin, "native"), Map.of(new TopicPartition("native", 0), 16L));

        // The consoles can reset the offsets of a group that has no members.
        admin.alterConsumerGroupOffsets("billing", Map.of(FULL, new OffsetAndMetadata(1))).all().get();
        Main.assertEqual(lag(admin, "billing"), Map.of(FULL, 9L));
    }

    private static Map<TopicPartition, Long> lag(Admin admin, String group) throws Exception {
        var committed = admin.listConsumerGroupOffsets(Map.of(group, new ListConsumerGroupOffsetsSpec())).all().get().get(group);
        var lag = offsets(admin, List.copyOf(committed.keySet()), OffsetSpec.latest());
        lag.replaceAll((partition, end) -> end - committed.get(partition).offset());
        return lag;
    }

    private static Map<TopicPartition, Long> offsets(Admin admin, List<TopicPartition> partitions, OffsetSpec spec)
            throws Exception {
        var found = admin.listOffsets(partitions.stream().collect(toMap(it -> it, it -> spec))).all().get();
        return found.entrySet().stream().collect(toMap(Map.Entry::getKey, it -> it.getValue().offset()));
    }

    private static Config config(Admin admin, ConfigResource.Type type, String name) throws Exception {
        var resource = new ConfigResource(type, name);
        var options = new DescribeConfigsOptions().includeSynonyms(true).includeDocumentation(true);
        return admin.describeConfigs(List.of(resource), options).all().get().get(resource);
    }
}
