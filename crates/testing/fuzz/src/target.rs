//! The table of targets.

use crate::targets as t;

/// A target's result for an input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The decoders rejected the input.
    Refused,
    /// The decoders accepted the input, and the resulting values were checked too.
    Accepted,
}

impl Verdict {
    /// `Accepted` if either verdict is `Accepted`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        if self == Self::Accepted { self } else { other }
    }

    /// `Accepted` if the condition is true.
    #[must_use]
    pub fn when(is_accepted: bool) -> Self {
        if is_accepted { Self::Accepted } else { Self::Refused }
    }
}

/// A valid input produced by the product's own encoders, and its name in the corpus.
pub type Seed = (&'static str, Vec<u8>);

/// One decoder of untrusted bytes, and the checks of its invariants.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Its name, and the name of its corpus.
    pub name: &'static str,
    /// Panics if an invariant is violated.
    pub run: fn(&[u8]) -> Verdict,
    /// Inputs that are accepted.
    pub seeds: fn() -> Vec<Seed>,
}

macro_rules! targets {
    ($($name:literal, $run:path, $seeds:path;)+) => {
        /// Every target.
        pub const TARGETS: &[Target] = &[
            $(Target { name: $name, run: $run, seeds: $seeds }),+
        ];
    };
}

targets! {
    // A batch as a producer sends it: layout, checksum, records.
    "record_batch", t::record_batch::run, t::record_batch::seeds;
    // Batches back to back, as a fetch returns them.
    "batch_run", t::batch_run::run, t::batch_run::seeds;
    // Gzip streams under a limit.
    "decompress_gzip", t::decompress::gzip, t::decompress::gzip_seeds;
    // Snappy streams under a limit.
    "decompress_snappy", t::decompress::snappy, t::decompress::snappy_seeds;
    // LZ4 frames under a limit.
    "decompress_lz4", t::decompress::lz4, t::decompress::lz4_seeds;
    // Zstandard frames under a limit.
    "decompress_zstd", t::decompress::zstd, t::decompress::zstd_seeds;
    // Recovery of a journal from files with arbitrary bytes.
    "journal_files", t::journal_files::run, t::journal_files::seeds;
    // Recovery of a journal that was written and then damaged.
    "journal_damage", t::journal_damage::run, t::journal_damage::seeds;
    // Opening a log from files and a checkpoint with arbitrary bytes.
    "segment_files", t::segment_files::run, t::segment_files::seeds;
    // Opening a log that was written and then damaged.
    "segment_damage", t::segment_damage::run, t::segment_damage::seeds;
    // Arbitrary index files next to an intact log.
    "segment_index", t::segment_index::run, t::segment_index::seeds;
    // Compaction of a log that contains an arbitrary batch.
    "compaction", t::compaction::run, t::compaction::seeds;
    // The state of a partition.
    "partition_checkpoint", t::partition_checkpoint::run, t::partition_checkpoint::seeds;
    "archive_list", t::archive_list::run, t::archive_list::seeds;
    // Keys of the tables.
    "archive_object", t::archive_object::run, t::archive_object::seeds;
    "kv_key", t::kv_key::run, t::kv_key::seeds;
    // A shard's checkpoint: its rows in the tables.
    "shard_rows", t::shard_rows::run, t::shard_rows::seeds;
    // A bundle of commands, and the reply to one.
    "bundle", t::bundle::run, t::bundle::seeds;
    // Bundles applied to a shard.
    "queues", t::queues::run, t::queues::seeds;
    "shard_apply", t::shard_apply::run, t::shard_apply::seeds;
    // A shard's snapshot: manifest, chunks, installation.
    "shard_snapshot", t::shard_snapshot::run, t::shard_snapshot::seeds;
    // Commands of consumer groups, decoded and applied.
    "group_commands", t::group_commands::run, t::group_commands::seeds;
    // Rows and snapshots of consumer groups, followed by commands.
    "group_state", t::group_state::run, t::group_state::seeds;
    // Votes, committed marks, entries and memberships in the journal.
    "raft_stored", t::raft_stored::run, t::raft_stored::seeds;
    // Frames between nodes, as raw bytes from their connection.
    "raft_exchange", t::raft_exchange::run, t::raft_exchange::seeds;
    // Messages between nodes.
    "raft_frames", t::raft_frames::run, t::raft_frames::seeds;
    // The payloads of calls between nodes.
    "peer_calls", t::peer_calls::run, t::peer_calls::seeds;
    // Client requests, decoded up to the point where the broker gets them.
    "grpc_requests", t::grpc_requests::run, t::grpc_requests::seeds;
    // One request of the Kafka protocol.
    "kafka_request", t::kafka_request::run, t::kafka_request::seeds;
    // A batch from a Kafka producer, and the repair of its header.
    "kafka_records", t::kafka_records::run, t::kafka_records::seeds;
    // Frames of the Kafka protocol, however their bytes arrive.
    "kafka_connection", t::kafka_connection::run, t::kafka_connection::seeds;
    // Requests of Kafka's classic group protocol, in any order.
    "classic_group", t::classic_group::run, t::classic_group::seeds;
    // Topic requests, from decoding to the metadata state machine.
    "topic_requests", t::topic_requests::run, t::topic_requests::seeds;
    // Names and patterns of a subscription.
    "stream_index", t::stream_index::run, t::stream_index::seeds;
    "subscription", t::subscription::run, t::subscription::seeds;
    // Commands of the metadata group, decoded and applied.
    "metadata_commands", t::metadata_commands::run, t::metadata_commands::seeds;
    // Rows and snapshots of the metadata, followed by commands.
    "metadata_state", t::metadata_state::run, t::metadata_state::seeds;
    // The VERSION file of a data directory.
    "identity_file", t::identity_file::run, t::identity_file::seeds;
    // Configuration files.
    "config_toml", t::config_toml::run, t::config_toml::seeds;
    // Tokens, access rules, certificates and the mapping of their names.
    "access_texts", t::access_texts::run, t::access_texts::seeds;
    // JWTs and the key sets of their issuers.
    "jwt", t::jwt::run, t::jwt::seeds;
    // Audit records, exports and heads.
    "audit_file", t::audit_file::run, t::audit_file::seeds;
    // The manifest of a backup.
    "backup_manifest", t::backup_manifest::run, t::backup_manifest::seeds;
    // The headers and the value of a typed event.
    "envelope", t::envelope::run, t::envelope::seeds;
    // Avro schemas, compiled and compared.
    "schema_avro", t::schema::avro, t::schema::avro_seeds;
    // Avro values, validated against a schema.
    "value_avro", t::schema::avro_value, t::schema::avro_value_seeds;
    // JSON schemas, compiled and compared.
    "schema_json", t::schema::json, t::schema::json_seeds;
    // JSON values, validated against a schema.
    "value_json", t::schema::json_value, t::schema::json_value_seeds;
    // Protobuf schemas, compiled and compared.
    "schema_protobuf", t::schema::protobuf, t::schema::protobuf_seeds;
    // Protobuf values, validated against a schema.
    "value_protobuf", t::schema::protobuf_value, t::schema::protobuf_value_seeds;
    // JSON, encoded with an Avro schema.
    "encode_avro", t::schema::encode_avro, t::schema::encode_avro_seeds;
    // JSON, encoded with a Protobuf schema.
    "encode_protobuf", t::schema::encode_protobuf, t::schema::encode_protobuf_seeds;
    // Records in their JSON form.
    "document", t::document::run, t::document::seeds;
    // The export of a topic.
    "export_file", t::export_file::run, t::export_file::seeds;
    // The cursors and filters in URLs.
    "selection", t::selection::run, t::selection::seeds;
    // Tickets, receipts and spans.
    "queue_texts", t::queue_texts::run, t::queue_texts::seeds;
    // Expressions, parsed and evaluated.
    "expression", t::expression::run, t::expression::seeds;
    // Cron expressions, and their next times.
    "schedule", t::schedule::run, t::schedule::seeds;
    // Definitions of flows, and files of rules.
    "workflow_yaml", t::workflow_yaml::run, t::workflow_yaml::seeds;
    // Sizes, durations, positions and addresses as people write them.
    "cli_values", t::cli_values::run, t::cli_values::seeds;
    // Command lines.
    "cli_args", t::cli_args::run, t::cli_args::seeds;
}

/// Looks up a target by name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}
