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
    /// What it covers.
    pub covers: &'static str,
    /// Panics if an invariant is violated.
    pub run: fn(&[u8]) -> Verdict,
    /// Inputs that are accepted.
    pub seeds: fn() -> Vec<Seed>,
}

macro_rules! targets {
    ($($name:literal, $covers:literal, $run:path, $seeds:path;)+) => {
        /// Every target.
        pub const TARGETS: &[Target] = &[
            $(Target { name: $name, covers: $covers, run: $run, seeds: $seeds }),+
        ];
    };
}

targets! {
    "record_batch", "a batch as a producer sends it: layout, checksum, records",
        t::record_batch::run, t::record_batch::seeds;
    "batch_run", "batches back to back, as a fetch returns them",
        t::batch_run::run, t::batch_run::seeds;
    "decompress_gzip", "gzip streams under a limit",
        t::decompress::gzip, t::decompress::gzip_seeds;
    "decompress_snappy", "snappy streams under a limit",
        t::decompress::snappy, t::decompress::snappy_seeds;
    "decompress_lz4", "LZ4 frames under a limit",
        t::decompress::lz4, t::decompress::lz4_seeds;
    "decompress_zstd", "Zstandard frames under a limit",
        t::decompress::zstd, t::decompress::zstd_seeds;
    "journal_files", "recovery of a journal from files with arbitrary bytes",
        t::journal_files::run, t::journal_files::seeds;
    "journal_damage", "recovery of a journal that was written and then damaged",
        t::journal_damage::run, t::journal_damage::seeds;
    "segment_files", "opening a log from files and a checkpoint with arbitrary bytes",
        t::segment_files::run, t::segment_files::seeds;
    "segment_damage", "opening a log that was written and then damaged",
        t::segment_damage::run, t::segment_damage::seeds;
    "segment_index", "arbitrary index files next to an intact log",
        t::segment_index::run, t::segment_index::seeds;
    "compaction", "compaction of a log that contains an arbitrary batch",
        t::compaction::run, t::compaction::seeds;
    "partition_checkpoint", "the state of a partition",
        t::partition_checkpoint::run, t::partition_checkpoint::seeds;
    "kv_key", "keys of the tables",
        t::kv_key::run, t::kv_key::seeds;
    "shard_rows", "a shard's checkpoint: its rows in the tables",
        t::shard_rows::run, t::shard_rows::seeds;
    "bundle", "a bundle of commands, and the reply to one",
        t::bundle::run, t::bundle::seeds;
    "shard_apply", "bundles applied to a shard",
        t::shard_apply::run, t::shard_apply::seeds;
    "shard_snapshot", "a shard's snapshot: manifest, chunks, installation",
        t::shard_snapshot::run, t::shard_snapshot::seeds;
    "group_commands", "commands of consumer groups, decoded and applied",
        t::group_commands::run, t::group_commands::seeds;
    "group_state", "rows and snapshots of consumer groups, followed by commands",
        t::group_state::run, t::group_state::seeds;
    "raft_stored", "votes, committed marks, entries and memberships in the journal",
        t::raft_stored::run, t::raft_stored::seeds;
    "raft_exchange", "frames between nodes, as raw bytes from their connection",
        t::raft_exchange::run, t::raft_exchange::seeds;
    "raft_frames", "messages between nodes",
        t::raft_frames::run, t::raft_frames::seeds;
    "grpc_requests", "client requests, decoded up to the point where the broker gets them",
        t::grpc_requests::run, t::grpc_requests::seeds;
    "kafka_request", "one request of the Kafka protocol",
        t::kafka_request::run, t::kafka_request::seeds;
    "kafka_records", "a batch from a Kafka producer, and the repair of its header",
        t::kafka_records::run, t::kafka_records::seeds;
    "kafka_connection", "frames of the Kafka protocol, however their bytes arrive",
        t::kafka_connection::run, t::kafka_connection::seeds;
    "classic_group", "requests of Kafka's classic group protocol, in any order",
        t::classic_group::run, t::classic_group::seeds;
    "topic_requests", "topic requests, from decoding to the metadata state machine",
        t::topic_requests::run, t::topic_requests::seeds;
    "subscription", "names and patterns of a subscription",
        t::subscription::run, t::subscription::seeds;
    "metadata_commands", "commands of the metadata group, decoded and applied",
        t::metadata_commands::run, t::metadata_commands::seeds;
    "metadata_state", "rows and snapshots of the metadata, followed by commands",
        t::metadata_state::run, t::metadata_state::seeds;
    "identity_file", "the VERSION file of a data directory",
        t::identity_file::run, t::identity_file::seeds;
    "config_toml", "configuration files",
        t::config_toml::run, t::config_toml::seeds;
    "access_texts", "tokens, access rules, certificates and the mapping of their names",
        t::access_texts::run, t::access_texts::seeds;
    "jwt", "JWTs and the key sets of their issuers", t::jwt::run, t::jwt::seeds;
    "audit_file", "audit records, exports and heads",
        t::audit_file::run, t::audit_file::seeds;
    "envelope", "the headers and the value of a typed event",
        t::envelope::run, t::envelope::seeds;
    "schema_avro", "Avro schemas, compiled and compared",
        t::schema::avro, t::schema::avro_seeds;
    "value_avro", "Avro values, validated against a schema",
        t::schema::avro_value, t::schema::avro_value_seeds;
    "schema_json", "JSON schemas, compiled and compared",
        t::schema::json, t::schema::json_seeds;
    "value_json", "JSON values, validated against a schema",
        t::schema::json_value, t::schema::json_value_seeds;
    "schema_protobuf", "Protobuf schemas, compiled and compared",
        t::schema::protobuf, t::schema::protobuf_seeds;
    "value_protobuf", "Protobuf values, validated against a schema",
        t::schema::protobuf_value, t::schema::protobuf_value_seeds;
    "cli_values", "sizes, durations, positions and addresses as people write them",
        t::cli_values::run, t::cli_values::seeds;
    "cli_args", "command lines",
        t::cli_args::run, t::cli_args::seeds;
}

/// Looks up a target by name.
#[must_use]
pub fn find(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}
