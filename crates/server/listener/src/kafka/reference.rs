//! Generates `docs/reference/kafka.md` from the tables that the port itself uses.

mod tools;

use std::ops::RangeInclusive;
use std::time::Duration;

use quipu_broker::topics::{ConfigKey, KAFKA_TEXTS_BYTES_MAX, TopicConfig};
use quipu_kafka_wire::{ApiKey, KafkaError};
use quipu_types::{ByteCount, NodeId, limits};

use super::address::Address;
use super::config_map::{self, Meaning, NodeFacts, TOPIC_SETTINGS};
use super::connection::IN_FLIGHT_MAX;
use super::env::Config;
use super::frame::{FRAME_TIMEOUT, IDLE_TIMEOUT, PARTS_MAX, START_BYTES_MAX};
use super::metadata::CREATED_TOPICS_MAX;

const INTRODUCTION: &str = "# Kafka protocol

`quipu dev` serves Kafka clients on 127.0.0.1:9092. `quipu serve` does so if `listeners.kafka` is \
set; see [Settings](config.md). The port \
follows `tls.client` and `auth.client`. A client logs in with a certificate, with the name of its \
user and an API token (SASL PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512), \
or with SASL OAUTHBEARER and a JWT. If its token expires, it can \
log in again on the same connection (KIP-368).
";

const DIFFERENCES: &str = "## Differences from Kafka

[Use Kafka clients](../how-to/kafka-clients.md#differences-from-kafka) lists the differences that \
applications notice. In addition:

- Produce versions 0 to 2 are advertised, because librdkafka up to 2.11.0 does not compress \
otherwise, but they are rejected with error 35.
- There are no fetch sessions. Only [restored topics](clients-after-restore.md) have a leader epoch.
- Only the numbers of partitions and replicas are taken from a replica assignment.
- ElectLeaders moves the leadership of a whole shard, and so of all its partitions. An unclean \
election never chooses a leader.
- ListPartitionReassignments omits moves that are planned but have not started.
- DeleteRecords also deletes records of a topic whose `cleanup.policy` is `compact`.
- Transactions follow `transaction.version` 0. A fetch with \
`read_committed` omits aborted batches, and lists no aborted transactions.
- A fetch returns no batch without records. If the offsets that it read end without records, an \
abort marker lets the client advance. Applications do not see that marker.
- On a new connection, the first request in a transaction gets error 51, and the client repeats \
it. In TxnOffsetCommit that error is 14, or 3 up to version 2, and also follows an abort.
- DescribeProducers lists only producers with an open transaction, without their sequence. \
The timestamp is the start of the transaction.
- A group id or a transactional id has 1 to 255 bytes and no control characters, and is not `.` or `..`.
- A classic member id starts with the instance id or else the client id, of which it keeps up to 267 \
characters from `A-Z a-z 0-9 . _ -`.
- `session.timeout.ms` must be 6000 to 1800000. These are Kafka's default bounds, and cannot be \
changed. Another value is rejected with error 26.
";

/// The reference page of the Kafka port, as Markdown.
#[must_use]
pub fn reference() -> String {
    [
        INTRODUCTION,
        &apis(),
        &topic_settings(),
        &node_settings(),
        &limits(),
        &consumer_protocol(),
        DIFFERENCES,
        tools::TOOLS,
        &errors(),
    ]
    .join("\n")
}

fn apis() -> String {
    let rows = ApiKey::ALL.iter().map(|api| {
        let (min, max) = api.versions().into_inner();
        let bytes_max = ByteCount::new(api.frame_bytes_max() as u64);
        format!("| {} | {} | {min} to {max} | {bytes_max} |\n", api.key(), api.name())
    });
    format!(
        "## APIs\n\n| Key | API | Versions | Largest request |\n|---|---|---|---|\n{}",
        rows.collect::<String>()
    )
}

fn topic_settings() -> String {
    let defaults = TopicConfig::for_replication(1);
    let mut rows = String::new();
    let mut ignored = Vec::new();
    for (name, _, meaning) in TOPIC_SETTINGS {
        match meaning {
            // Its default and its bounds depend on the topic's replication factor.
            Meaning::Setting(key @ ConfigKey::MinInsync) => rows.push_str(&format!(
                "| `{name}` | `{key}` | a majority of the replicas (2 of 3) | a majority to all \
                 replicas |\n"
            )),
            Meaning::Setting(key) => {
                let default = config_map::to_kafka(&defaults.get(*key));
                let bounds = match key.bounds().map(RangeInclusive::into_inner) {
                    Some((min, u64::MAX)) => format!("{min} or more"),
                    Some((min, max)) => format!("{min} to {max}"),
                    None => String::new(),
                };
                rows.push_str(&format!("| `{name}` | `{key}` | `{default}` | {bounds} |\n"));
            }
            Meaning::Disabled(off) => {
                rows.push_str(&format!("| `{name}` | | `{off}` | only `{off}` |\n"))
            }
            Meaning::Ignored(_) => ignored.push(format!("`{name}`")),
        }
    }

    format!(
        "## Topic settings\n\nCreateTopics, DescribeConfigs, AlterConfigs and \
         IncrementalAlterConfigs use Kafka's names and units. If Kafka accepts a value outside the \
         bounds, the nearest bound applies. For the four retention settings, -1 and a value above \
         the maximum mean unlimited. For `local.retention.*`, -2 means the default below. \
         `max.compaction.lag.ms` is raised to `min.compaction.lag.ms` \
         unless it is set. An invalid value or an unknown name is rejected with error 40.\n\n\
         | Kafka | Quipu | Default | Bounds |\n|---|---|---|---|\n{rows}\n\
         AlterConfigs resets the settings that the request omits. Settings without a \
         Kafka name, such as `min-acks` and `schema-validation`, keep their values. A value that is written becomes the \
         topic's own, even if it equals the default or a policy's value.\n\n\
         With `compression.type` `lz4` or `zstd`, the leader compresses uncompressed batches. It \
         never changes the codec of a compressed batch. `gzip`, `snappy` and `uncompressed` have \
         the effect of `producer`. For a topic with `zstd`, a Fetch below version 10 is rejected \
         with error 76.\n\n\
         These settings are validated and stored, but have no effect: {}. They are \
         reported as read-only until the topic sets them.\n\n\
         DescribeConfigs returns each value as it was written, even if it has no effect or a bound \
         applies. The entry's documentation then says so, and `quipu topic describe` shows the \
         values in effect. Such values of a topic may have {KAFKA_TEXTS_BYTES_MAX} bytes in all.\n",
        ignored.join(", ")
    )
}

fn node_settings() -> String {
    // Only the names are listed, so the values do not matter.
    let config = Config {
        listener: "kafka",
        advertised: Address { host: String::new(), port: 0 },
        creates_topics: false,
        default_partitions: 1,
        group_initial_delay: Duration::ZERO,
        data_dir: String::new(),
    };
    let facts = NodeFacts { node: NodeId::new(1), replication: 1, config: &config };
    let entries = config_map::describe_node(&facts);
    let names: Vec<String> = entries.iter().map(|entry| format!("`{}`", entry.name)).collect();

    format!(
        "## Broker settings\n\nDescribeConfigs reports these read-only settings for a broker: {}. \
         A request to change a broker's settings is rejected with error 42.\n",
        names.join(", ")
    )
}

fn limits() -> String {
    format!(
        "## Limits\n\nA connection handles up to {IN_FLIGHT_MAX} Produce requests concurrently, and other \
         requests one at a time. Responses keep the request order. A fetch waits for at most {} s \
         and returns at most {}. One Metadata request creates at most {CREATED_TOPICS_MAX} \
         topics.\n\n\
         The node closes a connection, and counts that in `quipu_kafka_connections_closed_total`, \
         if:\n\n\
         - a request is malformed or too large, or has an unsupported API or version;\n\
         - a request lists more than {} batches, groups, transactional ids, members, resources, \
         or topics or partitions to change or describe;\n\
         - a login fails or is missing, or its token or certificate expires or is revoked;\n\
         - it has responded to Metadata while it cannot reach a majority of the nodes, which \
         is also the case after its removal;\n\
         - a Produce request with `acks=0` fails;\n\
         - the next part of a request (1/{PARTS_MAX} of it, but at least {} KiB) does not \
         arrive within {} s;\n\
         - no request arrives for {} minutes.\n\n\
         The limits of the client port also apply: see `quipu_connections_refused_total` in \
         [Metrics](metrics.md).\n",
        limits::FETCH_WAIT_MS_MAX / 1_000,
        ByteCount::new(limits::FETCH_RESPONSE_BYTES_MAX as u64),
        limits::REQUEST_PARTITIONS_MAX,
        START_BYTES_MAX >> 10,
        FRAME_TIMEOUT.as_secs(),
        IDLE_TIMEOUT.as_secs() / 60,
    )
}

fn consumer_protocol() -> String {
    format!(
        "## Consumer group protocol\n\n\
         These rules apply to groups with \
         [`group.protocol=consumer`](../how-to/kafka-group-protocol.md) (KIP-848):\n\n\
         - A group has at most {} members. With their subscriptions, they take at most {} MiB, \
         and those of all groups of a shard {} MiB, of which one user gets at most {} MiB. \
         A further member gets error 81.\n\
         - A member id has 1 to {} characters from `A-Z a-z 0-9 . _ - + / =`. A member \
         subscribes to at most {} topics by name. Otherwise it gets error 42, as it does for an \
         invalid topic name.\n\
         - A regular expression has at most {} bytes, in the syntax of Rust's `regex` crate, \
         which is close to RE2, without Unicode classes and the flag `u`. \
         `\\Q` and `\\E` also work. An invalid one gets error 128.\n\
         - A heartbeat may have any member epoch from the member's join to the group's current \
         epoch. Another epoch gets error 110.\n\
         - The assignor and the rebalance timeout of a member are set when it joins. Its rack \
         is ignored.\n\
         - Groups of Quipu's own consumers also have the type `consumer`. No group has the \
         state `Assigning`.\n\
         - DescribeGroups describes groups of both types. ConsumerGroupDescribe returns error \
         69 for a classic group, and omits the topics that the caller may not see.\n",
        limits::GROUP_MEMBERS_MAX,
        limits::GROUP_MEMBER_BYTES_MAX >> 20,
        limits::SHARD_MEMBER_BYTES_MAX >> 20,
        limits::USER_MEMBER_BYTES_MAX >> 20,
        limits::MEMBER_ID_BYTES_MAX,
        limits::SUBSCRIPTION_TOPICS_MAX,
        limits::SUBSCRIPTION_PATTERN_BYTES_MAX,
    )
}

fn errors() -> String {
    let rows = ApiKey::ALL.iter().map(|api| {
        let errors: Vec<String> = api
            .errors()
            .iter()
            .filter(|error| error.code() > KafkaError::None.code())
            .map(|error| format!("{} {error:?}", error.code()))
            .collect();
        format!("| {} | {} |\n", api.name(), errors.join(", "))
    });
    format!(
        "## Error codes\n\nA response contains no codes other than these and -1 \
         (UnknownServerError).\n\n| API | Codes |\n|---|---|\n{}",
        rows.collect::<String>()
    )
}
