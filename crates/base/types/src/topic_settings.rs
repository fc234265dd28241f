//! The documentation of a topic's settings, which the reference page and the console show.

/// What a setting is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Section {
    Retention,
    Archive,
    Queues,
    Publishing,
    Schemas,
    Compaction,
    Storage,
}

/// Every section with its title, the most used first.
pub const SECTIONS: [(Section, &str); 7] = [
    (Section::Retention, "Retention"),
    (Section::Queues, "Queues and delays"),
    (Section::Publishing, "Publishing"),
    (Section::Schemas, "Schemas"),
    (Section::Compaction, "Compaction"),
    (Section::Archive, "Archive"),
    (Section::Storage, "Storage"),
];

/// The documentation of one key: its allowed values and its purpose.
#[derive(Clone, Copy, Debug)]
pub struct KeyDoc {
    /// The name as users write it.
    pub name: &'static str,
    pub section: Section,
    /// Values allowed.
    pub values: &'static str,
    /// Meaning, and why the default is what it is. The first sentence is also shown alone.
    pub doc: &'static str,
}

impl KeyDoc {
    /// Looks up a key by name.
    #[must_use]
    pub fn of(name: &str) -> Option<&'static Self> {
        KEYS.iter().find(|it| it.name == name)
    }

    /// The first sentence.
    #[must_use]
    pub fn summary(&self) -> &'static str {
        self.doc.split_inclusive(". ").next().unwrap_or_default().trim_end()
    }

    /// All allowed values, if `values` is only a list of them.
    #[must_use]
    pub fn choices(&self) -> Option<Vec<&'static str>> {
        let is_list = self.values.split('`').step_by(2).all(|it| ["", ", ", " or "].contains(&it));
        is_list.then(|| self.values.split('`').skip(1).step_by(2).collect())
    }
}

/// Every key of a topic, in the order of the reference page.
pub const KEYS: &[KeyDoc] = &[
    KeyDoc {
        name: "min-insync",
        section: Section::Publishing,
        values: "from a majority of the replicas to all of them",
        doc: "Minimum number of live replicas. With fewer, a batch is rejected before it is \
             written. The default is the majority that every acknowledgement waits for; a higher \
             value trades availability for more copies.",
    },
    KeyDoc {
        name: "min-acks",
        section: Section::Publishing,
        values: "`none`, `leader` or `quorum`",
        doc: "The weakest acknowledgement level that producers may request. Producers use `quorum` \
             by default; setting `quorum` here prevents any producer from requesting less.",
    },
    KeyDoc {
        name: "max-batch-bytes",
        section: Section::Publishing,
        values: "size, 1KiB to 8MiB",
        doc: "Maximum size of a batch as it is sent. Put larger events in a blob store and publish \
             a reference to them.",
    },
    KeyDoc {
        name: "timestamp-type",
        section: Section::Publishing,
        values: "`create` or `log-append`",
        doc: "Which clock provides record timestamps: the producer's, or the leader's at append.",
    },
    KeyDoc {
        name: "retention-time",
        section: Section::Retention,
        values: "duration, 1m to 36500d, or `unlimited`",
        doc: "Segments whose newest record is older than this may be deleted. Age is measured by \
             the time that a majority of the nodes' clocks show. With `unlimited`, nothing is \
             deleted because of its age.",
    },
    KeyDoc {
        name: "retention-bytes",
        section: Section::Retention,
        values: "size from 1MiB, or `unlimited`",
        doc: "The oldest segments of a partition may be deleted as long as at least this much data \
             remains. This limit and `retention-time` both apply.",
    },
    KeyDoc {
        name: "segment-bytes",
        section: Section::Storage,
        values: "size, 1MiB to 1GiB",
        doc: "A segment is sealed before it grows beyond this size. Retention deletes whole \
             segments, so with the default value they are limited to a quarter of \
             `retention-bytes` (but at least 1 MiB).",
    },
    KeyDoc {
        name: "segment-time",
        section: Section::Storage,
        values: "duration, 10s to 365d",
        doc: "A segment is sealed at this age, so that retention and compaction also apply to \
             partitions with little traffic.",
    },
    KeyDoc {
        name: "cleanup-policy",
        section: Section::Retention,
        values: "`delete`, `compact`, `compact,delete` or `none`",
        doc: "How old records are cleaned up: deleted by age and size, compacted so that the \
             newest record of each key stays at its offset, both, or neither. A compacted topic \
             accepts only records with a key, and only compressed batches that decompress to at \
             most 8 MiB.",
    },
    KeyDoc {
        name: "tombstone-retention",
        section: Section::Compaction,
        values: "duration, 1s to 36500d",
        doc: "How long a tombstone is kept after it was first compacted, so that lagging consumers \
             still see it. A tombstone is a record without a value, which marks its key as deleted.",
    },
    KeyDoc {
        name: "compaction-lag-min",
        section: Section::Compaction,
        values: "duration, 0ms to 36500d",
        doc: "Sealed segments that contain a record younger than this are not compacted.",
    },
    KeyDoc {
        name: "compaction-lag-max",
        section: Section::Compaction,
        values: "duration, 1s to 36500d",
        doc: "A segment of this age (at least 10s) is sealed and compacted, even if little space \
             is gained. Younger segments are compacted once half of the log is uncompacted. Unless \
             it is set, it is raised to `compaction-lag-min`.",
    },
    KeyDoc {
        name: "schema-validation",
        section: Section::Schemas,
        values: "`off`, `id` or `full`",
        doc: "What the leader checks before it stores a record. With `id`, the record must name a \
             registered schema of a subject that the topic allows. With `full`, its value must also \
             match that schema. Tombstones always pass.",
    },
    KeyDoc {
        name: "schema-subject",
        section: Section::Schemas,
        values: "a subject of the schema registry, or empty",
        doc: "The subject whose schemas validation accepts, and that Confluent's serializers use for \
             the topic. If this setting and `event-types` are both empty, validation accepts the \
             subject `TOPIC-value` and the subject of each record's event type.",
    },
    KeyDoc {
        name: "event-types",
        section: Section::Schemas,
        values: "event types separated by commas, up to 4KiB, or empty",
        doc: "The event types that validation accepts, each with the schemas of its own subject. It \
             has no effect while `schema-validation` is `off`.",
    },
    KeyDoc {
        name: "timestamp-ahead-max",
        section: Section::Publishing,
        values: "duration, 1h to 36500d",
        doc: "How far the timestamp of a record may be in the future. `retention-time` counts from \
             that timestamp, so such a record also keeps all later records. If a stored timestamp \
             exceeds this limit, the age of its segment counts from the time when it was written.",
    },
    KeyDoc {
        name: "streams",
        section: Section::Storage,
        values: "`on` or `off`",
        doc: "With `on`, the topic is a store, which accepts only appends to its streams. This \
             setting and the number of partitions (default 12) are then fixed. A store is never \
             compacted, takes no retention from a policy, and always has `min-acks` `quorum` and \
             `timestamp-type` `log-append`.",
    },
    KeyDoc {
        name: "compression",
        section: Section::Storage,
        values: "`producer`, `lz4` or `zstd`",
        doc: "With `lz4` or `zstd`, the leader compresses uncompressed batches of at least 4 KiB, \
             if that saves an eighth. Every consumer must support the codec. With `producer`, \
             batches are stored as they are sent. A store always has `producer`.",
    },
    KeyDoc {
        name: "retention-waits",
        section: Section::Queues,
        values: "duration, 0 to 36500d",
        doc: "How long retention waits for records that a queue has not settled, beyond the \
             larger of `retention-time` and `delay-max`. They are then deleted and counted as \
             lost, so that a forgotten queue cannot fill the disk. With 0, `retention-time` \
             ignores queues, as `retention-bytes` always does.",
    },
    KeyDoc {
        name: "delay-max",
        section: Section::Queues,
        values: "duration, 0 to 365d, or `auto`",
        doc: "The longest delay that the leader accepts, from any producer. `auto` is half of \
             `retention-time`, and at most 365d. 0 forbids delays. A delayed record keeps all \
             later records of its partition until it is settled.",
    },
    KeyDoc {
        name: "archive",
        section: Section::Archive,
        values: "`on` or `off`",
        doc: "With `on`, records are copied to the archive, and old ones are read from there. \
             Every node needs `archive.url`. `retention-time` and `retention-bytes` include the \
             archived records. `off` stops the uploads and deletes nothing. A topic that was ever \
             compacted cannot be archived, nor the reverse. A policy sets this only for new topics \
             that are not compacted.",
    },
    KeyDoc {
        name: "local-retention-time",
        section: Section::Archive,
        values: "duration, 0 to 36500d, or `unlimited`",
        doc: "Archived segments whose newest record is older than this are removed from the \
             nodes' disks. Their records stay readable. A node that is low on disk space removes \
             them earlier.",
    },
    KeyDoc {
        name: "local-retention-bytes",
        section: Section::Archive,
        values: "size from 0, or `unlimited`",
        doc: "The oldest archived segments of a partition are removed from the nodes' disks as \
             long as at least this much data remains there. This limit and `local-retention-time` \
             both apply.",
    },
];
