//! `quipu pub`, `quipu sub` and `quipu bench`: the commands that write and read events.

use std::path::PathBuf;

use clap::Args;

/// `quipu pub`.
#[derive(Debug, Args)]
pub struct PubArgs {
    /// Topic to publish to.
    pub topic: String,
    /// The event. If it is omitted or `-`, one event is read per line from --file or standard
    /// input.
    pub value: Option<String>,
    /// Read events from a file, one per line.
    #[arg(short, long, conflicts_with = "value")]
    pub file: Option<PathBuf>,
    /// Type of every event, such as CaseFiled. Adds the CloudEvents headers that typed services
    /// read, with a new id for each event. -H overrides them, for example -H ce_eventversion=2.
    /// If the topic validates schemas, the events name the latest schema of this type.
    #[arg(long = "type", value_name = "TYPE", conflicts_with = "tombstone")]
    pub event_type: Option<String>,
    /// Key of every event. Events with the same key go to the same partition and stay in order.
    /// In a store, the key is the stream.
    #[arg(short, long)]
    pub key: Option<String>,
    /// Publish to this partition, whatever the key. Use it for the tombstone of a key that was
    /// published before partitions were added.
    #[arg(short, long)]
    pub partition: Option<u32>,
    /// Take the key from this field of each JSON event.
    #[arg(long, value_name = "FIELD", conflicts_with = "key")]
    pub key_field: Option<String>,
    /// Publish only this field of each JSON event; null is a tombstone.
    #[arg(long, value_name = "FIELD")]
    pub value_field: Option<String>,
    /// Publish a tombstone, which is an event without a value. A compacted topic then deletes the
    /// key.
    #[arg(long, requires = "key", conflicts_with_all = ["value", "file", "value_field"])]
    pub tombstone: bool,
    /// A header, name=value; may be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    pub headers: Vec<String>,
    /// Publish the bytes as they are. By default, JSON is encoded with the topic's schema, if it has
    /// one.
    #[arg(long)]
    pub no_encode: bool,
    /// When an event counts as stored: none, leader or quorum.
    #[arg(long, default_value = "quorum")]
    pub acks: String,
    /// Compression: auto (lz4 when it is worthwhile), none, lz4, zstd, snappy or gzip.
    #[arg(long, default_value = "auto", value_name = "CODEC")]
    pub compression: String,
    /// Create the topic, with one partition, if it does not exist.
    #[arg(long)]
    pub create: bool,
    /// Timeout for delivering each event.
    #[arg(long, default_value = "2m", value_name = "DURATION")]
    pub timeout: String,
    /// Queues deliver each event only after this delay; groups and readers see it immediately. Prints
    /// a ticket for each event, for `quipu queue cancel`.
    #[arg(long, value_name = "DURATION", group = "queued")]
    pub after: Option<String>,
    /// Like --after, with a time such as 2027-01-01T09:00Z.
    #[arg(long, value_name = "TIME", group = "queued")]
    pub at: Option<String>,
    /// Wait until this queue has handled the event. Exits with code 1 if the event became a dead
    /// letter, and with code 5 if the result is not known in time. Once its position is printed, the
    /// event is stored.
    #[arg(long, value_name = "QUEUE", group = "queued")]
    pub handled_by: Option<String>,
    /// How long --handled-by waits.
    #[arg(long, value_name = "DURATION", default_value = "30s", requires = "handled_by", conflicts_with_all = ["after", "at"])]
    pub wait: String,
}

/// `quipu sub`.
#[derive(Debug, Args)]
pub struct SubArgs {
    /// The events to print.
    #[command(flatten)]
    pub range: RangeArgs,
    /// Read as a member of this consumer group. Each event is acknowledged after it is printed.
    /// --from then applies only to partitions in which the group has no position. With --until, the
    /// command ends once the group has reached that point in every partition.
    #[arg(long, conflicts_with = "partitions")]
    pub group: Option<String>,
    /// Receive from this queue, which is created at --from if it is missing. Each event is
    /// acknowledged after it is printed, or in a pipe after it is read. With --until end, the command
    /// ends once no event is ready.
    #[arg(long, conflicts_with_all = ["partitions", "group", "rack"])]
    pub queue: Option<String>,
}

/// `quipu replay`.
#[derive(Debug, Args)]
pub struct ReplayArgs {
    #[command(flatten)]
    pub range: RangeArgs,
    /// Copy the events to this topic instead of printing them. A copy gets the current time, and the
    /// header quipu-replay with the position of its original.
    #[arg(long, value_name = "TOPIC", conflicts_with = "count")]
    pub to_topic: Option<String>,
    /// Only events that contain this text, or for which a condition such as office=north,
    /// key!=p1 or 'amount>100 or name contains ann' holds; may be repeated.
    #[arg(long = "filter", value_name = "TERM")]
    pub filters: Vec<String>,
    /// Only events of this tenant, without their redriven copies.
    #[arg(long)]
    pub tenant: Option<String>,
    /// Only events of these types, without their redriven copies; may be repeated.
    #[arg(long = "type", value_name = "TYPE", value_delimiter = ',')]
    pub types: Vec<String>,
    /// Continue a copy that was interrupted, at the token that it printed.
    #[arg(long, value_name = "TOKEN", requires = "to_topic")]
    pub resume: Option<quipu_insight::extent::Cursor>,
    /// Also copy delayed events. The target's queues deliver them even if they are cancelled.
    #[arg(long, requires = "to_topic")]
    pub delayed: bool,
    /// Count the events without copying them.
    #[arg(long, requires = "to_topic")]
    pub dry_run: bool,
}

/// The part of `quipu sub` and `quipu replay` that selects events.
#[derive(Debug, Args)]
pub struct RangeArgs {
    /// Topic to read. With --group, also a pattern in which each * matches any sequence of characters.
    pub topic: String,
    /// Where to start in each partition: start, end, an offset (42), its last n records (-10), a
    /// time (@2026-01-01T00:00Z) or a relative time (@-1h).
    #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
    pub from: Option<String>,
    /// Where to stop: never, end (as of now), an offset or a time.
    #[arg(long, allow_hyphen_values = true, value_name = "POSITION")]
    pub until: Option<String>,
    /// Stop after this many events.
    #[arg(short = 'n', long, value_name = "N")]
    pub count: Option<u64>,
    /// Only this partition; may be repeated.
    #[arg(short, long = "partition", value_name = "PARTITION", value_delimiter = ',')]
    pub partitions: Vec<u32>,
    /// Print keys and values as they are stored. By default, those that name a schema are printed as
    /// JSON.
    #[arg(long)]
    pub no_decode: bool,
    /// Read from a replica in this rack or zone if there is one. Default: $QUIPU_RACK.
    #[arg(long, value_name = "NAME")]
    pub rack: Option<String>,
}

/// `quipu bench`.
#[derive(Debug, Args)]
pub struct BenchArgs {
    /// Topic to use. Default: a new topic with a random name, which needs the permissions
    /// create, publish and delete on `bench-*`, or on `quipu.bench-*` if a naming rule refuses
    /// that name.
    #[arg(long)]
    pub topic: Option<String>,
    /// Partitions of the new topic.
    #[arg(short, long, default_value_t = 12, value_name = "N", conflicts_with = "topic")]
    pub partitions: u32,
    /// Records per second to send; 0 sends as fast as the cluster accepts them. A warning reports
    /// if the cluster did not keep up with the rate.
    #[arg(long, default_value_t = 0)]
    pub rate: u64,
    /// Size of one record.
    #[arg(long, default_value = "1KiB", value_name = "SIZE")]
    pub record_bytes: String,
    /// Send records that compress to about two fifths of their size, in LZ4 batches. Default:
    /// random bytes, uncompressed.
    #[arg(long)]
    pub compress: bool,
    /// Size of the client's batches.
    #[arg(long, default_value = "64KiB", value_name = "SIZE")]
    pub batch_bytes: String,
    /// How long the client waits for each batch to fill. Default: up to 5ms, and only while an
    /// earlier request is in flight.
    #[arg(long, value_name = "DURATION")]
    pub linger: Option<String>,
    /// Number of producers, each with its own connections.
    #[arg(long, default_value_t = 1, value_name = "N")]
    pub producers: u32,
    /// Duration of the warm-up before the measurement.
    #[arg(long, default_value = "5s", value_name = "DURATION")]
    pub warmup: String,
    /// Duration of the measurement.
    #[arg(long, default_value = "30s")]
    pub duration: String,
    /// How long to wait for the last records after the measurement. Those that are still not
    /// acknowledged count as failed.
    #[arg(long, default_value = "1m", value_name = "DURATION")]
    pub drain: String,
    /// When an event counts as stored: leader or quorum.
    #[arg(long, default_value = "quorum")]
    pub acks: String,
    /// Metrics addresses of the nodes, used to measure their CPU time and flushes. Default: those
    /// of a local cluster.
    #[arg(long, value_name = "ADDRESSES")]
    pub node_metrics: Option<String>,
    /// Also read the records, and report their end-to-end latency. The reader adds load, and each
    /// record gets a small header. It needs the permission subscribe. Use it with --rate.
    #[arg(long)]
    pub end_to_end: bool,
    /// Keep the new topic afterwards.
    #[arg(long)]
    pub keep_topic: bool,
}
