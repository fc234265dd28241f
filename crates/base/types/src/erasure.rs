//! An erasure: the keys that are removed from some topics, and what the nodes found.
//!
//! The metadata and backups store these types as JSON. Names of fields are persisted; never reuse
//! one.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{NodeId, Offset, PartitionId, TimestampMs, TopicId, TopicName};

/// Maximum number of keys in one erasure. Every node keeps their hashes in its metadata.
pub const KEYS_MAX: usize = 1_000;
/// Maximum number of partitions in one erasure: the largest topic and its dead-letter topic.
pub const PARTITIONS_MAX: usize = 2 * crate::limits::TOPIC_PARTITIONS_MAX as usize;

/// The request to erase keys, and its result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Erasure {
    /// The number of the erasure. A cluster numbers its erasures consecutively, from 1.
    pub id: u64,
    pub requested_by: String,
    pub ticket: Option<String>,
    pub started: TimestampMs,
    /// When the erasure was completed. `None` while a replica may still have a record to erase.
    pub completed: Option<TimestampMs>,
    pub keys: KeyHashes,
    pub topics: BTreeMap<TopicId, ErasedTopic>,
    /// What each node found, sorted by partition and node, because [`Self::range`] uses a binary
    /// search. A replica in which nothing was found has no entry.
    pub findings: Vec<Finding>,
}

/// A topic of an erasure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasedTopic {
    pub name: TopicName,
    /// The end offset of each partition, by index, when the erasure started. Later records are
    /// kept, whatever their key.
    pub ends: Vec<Offset>,
    /// `None` if the topic had never been archived when the erasure started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archive: Option<ErasedArchive>,
}

/// The archive of a topic when an erasure started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ErasedArchive {
    /// The archive end of each partition, by index.
    pub ends: Vec<Offset>,
    pub bytes: u64,
}

/// Where records were found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Place {
    /// In the segments of a node.
    Node(NodeId),
    /// In objects of the archive, of which the last has this end.
    Archive { end: Offset },
}

impl Place {
    #[must_use]
    pub const fn node(self) -> Option<NodeId> {
        match self {
            Self::Node(node) => Some(node),
            Self::Archive { .. } => None,
        }
    }
}

/// What was found in one replica of a partition, or in its archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    pub partition: PartitionId,
    pub place: Place,
    pub records: u64,
    /// How many of the records are below [`Erasure::archive_end`].
    pub archived_records: u64,
    /// The offsets of the first and the last record that was found, if there was any.
    pub range: Option<(Offset, Offset)>,
    /// The number of batches that cannot be decoded, and are kept.
    pub undecodable: u64,
}

impl Finding {
    /// A finding without records.
    #[must_use]
    pub const fn new(partition: PartitionId, place: Place) -> Self {
        Self { partition, place, records: 0, archived_records: 0, range: None, undecodable: 0 }
    }

    /// Whether there is nothing to report.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.records == 0 && self.undecodable == 0
    }

    /// Counts a record.
    pub fn add(&mut self, offset: Offset, erasure: &Erasure) {
        self.records += 1;
        if offset < erasure.archive_end(self.partition) {
            self.archived_records += 1;
        }
        self.widen(offset, offset);
    }

    /// Includes a later report on the same replica or archive.
    pub fn merge(&mut self, later: &Self) {
        if let Some((first, last)) = later.range {
            self.widen(first, last);
        }

        if let Place::Archive { end } = self.place
            && let Place::Archive { end: later_end } = later.place
            && later_end > end
        {
            // Objects are reported one at a time, in order.
            self.place = later.place;
            self.records = self.records.saturating_add(later.records);
            self.archived_records = self.archived_records.saturating_add(later.archived_records);
            self.undecodable = self.undecodable.saturating_add(later.undecodable);
        } else {
            // A search that was interrupted finds some of the same records again.
            self.records = self.records.max(later.records);
            self.archived_records = self.archived_records.max(later.archived_records);
            self.undecodable = self.undecodable.max(later.undecodable);
        }
    }

    fn widen(&mut self, first: Offset, last: Offset) {
        let (old_first, old_last) = self.range.unwrap_or((first, last));
        self.range = Some((old_first.min(first), old_last.max(last)));
    }
}

impl Erasure {
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.completed.is_some()
    }

    /// Identifies the erasure outside the metadata. Its id does not, because `quipu recover` can lose
    /// the last erasures, whose ids are then used again.
    #[must_use]
    pub const fn tag(&self) -> u64 {
        // A time in milliseconds has fewer than 48 bits.
        (self.id << 48) ^ self.started.get().cast_unsigned()
    }

    /// The offset below which the keys are erased. It is 0 for a partition that is not included.
    #[must_use]
    pub fn end(&self, partition: PartitionId) -> Offset {
        let Some(topic) = self.topics.get(&partition.topic) else { return Offset::ZERO };
        topic.ends.get(partition.index.get() as usize).copied().unwrap_or(Offset::ZERO)
    }

    /// The archive end of a partition when the erasure started.
    #[must_use]
    pub fn archive_end(&self, partition: PartitionId) -> Offset {
        let Some(topic) = self.topics.get(&partition.topic) else { return Offset::ZERO };
        let Some(archive) = &topic.archive else { return Offset::ZERO };
        archive.ends.get(partition.index.get() as usize).copied().unwrap_or(Offset::ZERO)
    }

    /// The bytes that the topics had in the archive when the erasure started.
    #[must_use]
    pub fn archived_bytes(&self) -> u64 {
        let archives = self.topics.values().filter_map(|topic| topic.archive.as_ref());
        archives.map(|archive| archive.bytes).sum()
    }

    /// The number of records that were found. The copies of a record count once.
    #[must_use]
    pub fn record_count(&self) -> u64 {
        let mut count = 0;
        for findings in self.findings.chunk_by(|a, b| a.partition == b.partition) {
            // Only the archive has all the old records, and only a replica has all the new ones.
            let old = findings.iter().map(|it| it.archived_records);
            let new = findings.iter().map(|it| it.records.saturating_sub(it.archived_records));
            count += old.max().unwrap_or(0) + new.max().unwrap_or(0);
        }
        count
    }

    /// The first and the last offset that any node has erased in a partition. Records that
    /// retention or compaction had already removed may be outside this range.
    #[must_use]
    pub fn range(&self, partition: PartitionId) -> Option<(Offset, Offset)> {
        let first_index = self.findings.partition_point(|finding| finding.partition < partition);
        self.findings[first_index..]
            .iter()
            .take_while(|finding| finding.partition == partition)
            .filter_map(|finding| finding.range)
            .reduce(|(first, last), (other_first, other_last)| {
                (first.min(other_first), last.max(other_last))
            })
    }

    /// Whether the record with this offset and key is erased.
    #[must_use]
    pub fn erases(&self, partition: PartitionId, offset: Offset, key: Option<&[u8]>) -> bool {
        offset < self.end(partition) && key.is_some_and(|key| self.keys.matches(key))
    }
}

/// Keys, each as the first 16 bytes of the SHA-256 of the salt and the key. The salt and the hashes
/// are written like UUIDs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct KeyHashes {
    salt: Uuid,
    hashes: BTreeSet<Uuid>,
}

impl KeyHashes {
    /// The number of different keys.
    #[must_use]
    pub fn count(&self) -> usize {
        self.hashes.len()
    }

    #[must_use]
    pub fn new(salt: [u8; 16], keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Self {
        let salt = Uuid::from_bytes(salt);
        Self { salt, hashes: keys.into_iter().map(|key| Self::hash(salt, key.as_ref())).collect() }
    }

    #[must_use]
    pub fn matches(&self, key: &[u8]) -> bool {
        self.hashes.contains(&Self::hash(self.salt, key))
    }

    fn hash(salt: Uuid, key: &[u8]) -> Uuid {
        use sha2::{Digest, Sha256};

        let hash = Sha256::new_with_prefix(salt.as_bytes()).chain_update(key).finalize();
        Uuid::from_slice(&hash[..16]).expect("the slice has 16 bytes")
    }
}
