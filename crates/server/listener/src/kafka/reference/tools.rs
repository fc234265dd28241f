//! The section on Kafka's tools. The suite `bin` of `tests/kafka` runs each of them.

pub(super) const TOOLS: &str = "## Kafka's tools

These are the programs in `bin/` of Kafka 4.3 that connect to a broker. An action that *fails* \
prints an error and exits with status 1. An action that *prints an error* exits with status 0, \
because the program does so after any error, also with Apache Kafka.

| Program | With Quipu | Quipu's command |
|---|---|---|
| `connect-distributed.sh`, `connect-standalone.sh` | They work. | `quipu sink run`, `quipu \
outbox run` |
| `connect-mirror-maker.sh` | It works; see [Migrate from \
Kafka](../how-to/migrate-from-kafka.md). | `quipu export`, `quipu import` |
| `kafka-acls.sh` | It fails. | `quipu role`, `quipu user` |
| `kafka-broker-api-versions.sh` | It works. | `quipu cluster upgrade status` |
| `kafka-client-metrics.sh` | It fails. | `quipu top` |
| `kafka-cluster.sh` | `cluster-id` and `list-endpoints` work. A node that is down is `fenced`. \
`unregister` fails. | `quipu cluster info`, `quipu node list`, `quipu node decommission` |
| `kafka-configs.sh` | It describes and alters topics, and describes brokers. It fails for \
quotas, SCRAM credentials, loggers, groups, client metrics and changes of brokers. | `quipu topic \
alter`, `quipu config show`, `quipu quota`, `quipu token create`, `quipu node log-level` |
| `kafka-console-consumer.sh`, `kafka-verifiable-consumer.sh` | They work. | `quipu sub` |
| `kafka-console-producer.sh`, `kafka-verifiable-producer.sh` | They work. | `quipu pub` |
| `kafka-console-share-consumer.sh`, `kafka-verifiable-share-consumer.sh` | They print an error, \
because there are no share groups. The first may then wait until `--timeout-ms`. | \
`quipu queue run` |
| `kafka-consumer-groups.sh`, `kafka-groups.sh` | They work. | `quipu group` |
| `kafka-consumer-perf-test.sh`, `kafka-producer-perf-test.sh`, `kafka-e2e-latency.sh`, \
`trogdor.sh` | They work. | `quipu bench` |
| `kafka-delegation-tokens.sh` | It fails. | `quipu token` |
| `kafka-delete-records.sh` | It works. | `quipu topic trim` |
| `kafka-features.sh` | `describe` works. `upgrade`, `downgrade` and `disable` fail. | `quipu \
cluster upgrade` |
| `kafka-get-offsets.sh` | It works. If no record is archived, `latest-tiered` and \
`earliest-pending-upload` find no offset. | `quipu topic describe` |
| `kafka-leader-election.sh` | It works. | `quipu shard lead` |
| `kafka-log-dirs.sh` | It works. | `quipu topic describe` |
| `kafka-metadata-quorum.sh` | It fails. | `quipu cluster info`, `quipu cluster scale` |
| `kafka-reassign-partitions.sh` | `--list`, `--generate` and `--verify --preserve-throttles` \
work. It fails to start or cancel a move, and to set or clear throttles. | `quipu partition \
move`, `quipu shard move`, `quipu cluster rebalance` |
| `kafka-replica-verification.sh` | It works. As with Kafka, the replicas of a compacted topic \
can differ. | `quipu doctor` |
| `kafka-share-consumer-perf-test.sh` | It fails. | `quipu bench` |
| `kafka-share-groups.sh` | `--list` finds no group, and `--reset-offsets` fails. The other \
actions print an error. | `quipu queue` |
| `kafka-streams-application-reset.sh` | It works. | `quipu group reset`, `quipu topic delete` |
| `kafka-streams-groups.sh` | `--list` finds no group, because Kafka Streams uses classic groups. \
`--delete` prints an error. `--delete-offsets --input-topic` works, and the other actions fail. | \
`quipu group` |
| `kafka-topics.sh` | It works. `Isr` omits the replicas that are down or lag by over 10 s. | \
`quipu topic`, `quipu cluster health` |
| `kafka-transactions.sh` | It works, but `abort` and `list --transactional-id-pattern` fail. | \
`quipu transaction` |

`--bootstrap-controller` fails in every program: use `--bootstrap-server`.

The other programs do not use the Kafka protocol:

| Program | Quipu's command |
|---|---|
| `kafka-server-start.sh`, `kafka-server-stop.sh`, `kafka-storage.sh` | `quipu serve` |
| `kafka-dump-log.sh` | `quipu journal dump` |
| `kafka-metadata-shell.sh` | `quipu cluster export` |
| `kafka-jmx.sh` | `quipu top`, and the [metrics](metrics.md) |
| `connect-plugin-path.sh`, `kafka-run-class.sh` | none is needed |
";
