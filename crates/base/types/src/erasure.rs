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
}

/// What one node found in its replica of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Finding {
    pub partition: PartitionId,
    pub node: NodeId,
    pub records: u64,
    /// The offsets of the first and the last record that the node found, if it found any.
    pub range: Option<(Offset, Offset)>,
    /// The number of batches that cannot be decoded, and are kept.
    pub undecodable: u64,
}

impl Erasure {
    #[must_use]
    pub const fn is_complete(&self) -> bool {
        self.completed.is_some()
    }

    /// The offset below which the keys are erased. It is 0 for a partition that is not included.
    #[must_use]
    pub fn end(&self, partition: PartitionId) -> Offset {
        let Some(topic) = self.topics.get(&partition.topic) else { return Offset::ZERO };
        topic.ends.get(partition.index.get() as usize).copied().unwrap_or(Offset::ZERO)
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
