//! The manifest: everything in a backup except its batches. `docs/formats/backup.md` describes it.
//! Names of fields are persisted; never reuse one.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quipu_partition::{PartitionCheckpoint, Transactions};
use quipu_types::erasure::Erasure;
use quipu_types::transaction::TransactionKey;
use quipu_types::{
    ClusterId, FormatLevel, LeaderEpoch, Offset, OffsetGaps, PartitionId, PartitionIndex,
    TimestampMs, TopicId,
};
use serde::{Deserialize, Serialize};

pub(crate) const VERSION: u32 = 1;
/// The largest data object that a reader accepts.
const OBJECT_BYTES_MAX: u64 = 64 << 20;
/// The number of hexadecimal digits in the id of a run, and in a hash.
const RUN_DIGITS: usize = 16;
const SHA256_DIGITS: usize = 64;

/// One backup. A progress file has the same form, but its objects may leave holes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub version: u32,
    pub cluster_id: ClusterId,
    pub format_level: FormatLevel,
    /// The backup point. It identifies the backup among those of its cluster.
    pub taken_at: TimestampMs,
    /// The cluster's time, if `taken_at` was raised to follow the previous backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<TimestampMs>,
    /// Parts of the cluster's settings, which only nodes interpret.
    pub settings: Vec<String>,
    /// The ids of the API tokens.
    pub valid_tokens: Vec<String>,
    pub schemas: Vec<Schema>,
    /// The erasures that were complete at the backup point. No object has their records.
    pub erased: BTreeSet<ErasureId>,
    /// The transactions whose commit was decided, but had not reached all their partitions.
    pub committed_transactions: BTreeSet<TransactionKey>,
    /// The shards with groups and transactions that had no leader at the backup point.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub missing_coordinators: Vec<u32>,
    pub topics: Vec<Topic>,
}

/// Identifies an erasure. Its number alone is not unique, because a cluster whose disks were
/// replaced with an older copy assigns numbers again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ErasureId {
    pub id: u64,
    pub started: TimestampMs,
}

impl From<&Erasure> for ErasureId {
    fn from(erasure: &Erasure) -> Self {
        Self { id: erasure.id, started: erasure.started }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schema {
    pub id: u32,
    pub guid: String,
    pub format: String,
    pub text: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Topic {
    pub id: TopicId,
    pub name: String,
    /// The topic's metadata, which only nodes interpret.
    pub record: String,
    pub replication: u32,
    /// The effective settings.
    pub config: BTreeMap<String, String>,
    pub queues: Vec<String>,
    /// `None` if no record is deleted by age.
    pub retention_ms: Option<u64>,
    /// The `tombstone-retention` of a topic that is or ever was compacted.
    pub tombstone_ms: Option<u64>,
    /// Whether the topic is or ever was archived.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_archived: bool,
    /// Whether only the settings were saved. All partitions are then empty, at their end offsets.
    pub is_excluded: bool,
    /// The topic's partitions, ordered by partition index.
    pub partitions: Vec<Partition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Partition {
    pub log_start: Offset,
    /// The high watermark.
    pub end: Offset,
    pub leader_epoch: LeaderEpoch,
    /// The state of producers, transactions, queues and streams. It may be empty.
    #[serde(with = "as_base64")]
    pub checkpoint: Bytes,
    pub positions: Vec<Position>,
    /// Whether the partition had no leader at the backup point. It is then empty, at the end that
    /// it had in the previous backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_missing: bool,
    /// The backup point at which the partition was last copied from its start. It is set only while
    /// later runs have done nothing but append objects to that copy.
    pub copied_whole_at: Option<TimestampMs>,
    /// The data objects, in offset order. The first may start before `log_start`.
    pub objects: Vec<Object>,
    /// The commit and abort markers that [`crate::Repository::end_transactions`] has added after
    /// the last object. They exist only in memory.
    #[serde(skip)]
    pub(crate) markers: Vec<Bytes>,
    /// The state of transactions, which [`crate::Repository::end_transactions`] decodes from
    /// `checkpoint`.
    #[serde(skip)]
    pub(crate) transactions: Arc<Transactions>,
    /// The starts of the damaged objects that a restore replaces with empty batches.
    #[serde(skip)]
    pub(crate) skipped: BTreeSet<Offset>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub group: String,
    pub offset: Offset,
    pub leader_epoch: LeaderEpoch,
    pub metadata: String,
    pub committed_at: TimestampMs,
}

/// Consecutive stored batches of one partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Object {
    pub start: Offset,
    pub end: Offset,
    pub bytes: u64,
    /// The run that uploaded the object.
    pub run: String,
    /// The HMAC-SHA-256 of the content, or its SHA-256 hash if the backup has no key.
    pub sha256: String,
    /// The lowest and the highest `max_timestamp` of its batches.
    pub oldest: TimestampMs,
    pub newest: TimestampMs,
    /// The leader epoch and the checksum of the last batch, by which a later run recognises the log.
    pub last_batch: (LeaderEpoch, u32),
    /// Whether any batch belongs to a transaction.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_transactions: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidManifest {
    #[error("it has version {0}, but this release reads version {VERSION}")]
    Version(u32),
    #[error("{0}")]
    Malformed(String),
}

impl Manifest {
    /// Parses a manifest or a progress file, and checks everything except [`Self::check_complete`].
    pub fn from_json(json: &[u8]) -> Result<Self, InvalidManifest> {
        #[derive(Deserialize)]
        struct Versioned {
            version: u32,
        }

        let manifest: Self = match serde_json::from_slice(json) {
            Ok(manifest) => manifest,
            Err(error) => {
                // Check the version on its own, because a manifest of another version may have
                // other fields, and would be reported as malformed.
                if let Ok(Versioned { version }) = serde_json::from_slice(json)
                    && version != VERSION
                {
                    return Err(InvalidManifest::Version(version));
                }
                return Err(InvalidManifest::Malformed(error.to_string()));
            }
        };
        if manifest.version != VERSION {
            return Err(InvalidManifest::Version(manifest.version));
        }

        let mut ids = BTreeSet::new();
        let mut names = BTreeSet::new();
        for Topic { id, name, partitions, .. } in &manifest.topics {
            let is_new_id = ids.insert(id);
            let is_new_name = names.insert(name);
            if !is_new_id || !is_new_name || !partitions.iter().all(Partition::is_valid) {
                let why =
                    format!("topic {name} is listed twice, or has invalid offsets or objects");
                return Err(InvalidManifest::Malformed(why));
            }
        }
        Ok(manifest)
    }

    /// Checks that the objects cover every partition.
    pub fn check_complete(&self) -> Result<(), InvalidManifest> {
        for (topic, id, partition) in self.partitions() {
            if let Some(Range { start, end }) = partition.holes().first() {
                return Err(InvalidManifest::Malformed(format!(
                    "no object has the offsets {start}..{end} of {}/{}",
                    topic.name, id.index
                )));
            }
        }
        Ok(())
    }

    /// The coordinators and the partitions that had no leader, the latter as `TOPIC/INDEX`.
    pub fn missing_parts(&self) -> Vec<String> {
        let missing = self.partitions().filter(|(_, _, partition)| partition.is_missing);
        let partitions = missing.map(|(topic, id, _)| format!("{}/{}", topic.name, id.index));
        let shards = self.missing_coordinators.iter();
        shards.map(|id| format!("shard {id} (groups and transactions)")).chain(partitions).collect()
    }

    pub(crate) fn incomplete_topics(&self) -> BTreeSet<TopicId> {
        self.topics.iter().filter(|it| it.lacks_partitions()).map(|it| it.id).collect()
    }

    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.iter().find(|topic| topic.name == name)
    }

    pub fn partitions(&self) -> impl Iterator<Item = (&Topic, PartitionId, &Partition)> {
        self.topics.iter().flat_map(|topic| {
            topic.ids().zip(&topic.partitions).map(move |(id, partition)| (topic, id, partition))
        })
    }

    pub fn objects(&self) -> impl Iterator<Item = (&Topic, PartitionId, &Object)> {
        self.partitions().flat_map(|(topic, id, partition)| {
            partition.objects.iter().map(move |object| (topic, id, object))
        })
    }

    /// The size of all objects, including those that other backups share.
    pub fn bytes(&self) -> u64 {
        self.topics.iter().map(Topic::bytes).sum()
    }
}

impl Topic {
    pub(crate) fn lacks_partitions(&self) -> bool {
        self.partitions.iter().any(|partition| partition.is_missing)
    }

    /// The ids that the partitions had in the saved cluster.
    pub fn ids(&self) -> impl Iterator<Item = PartitionId> + use<> {
        let topic = self.id;
        let ids = (0..).map(move |index| PartitionId::new(topic, PartitionIndex::new(index)));
        ids.take(self.partitions.len())
    }

    pub fn bytes(&self) -> u64 {
        self.partitions.iter().flat_map(|it| &it.objects).map(|object| object.bytes).sum()
    }
}

impl Partition {
    /// The offsets that earlier restores have left unused. An invalid checkpoint has none;
    /// [`crate::Repository::end_transactions`] reports it.
    #[must_use]
    pub fn gaps(&self) -> OffsetGaps {
        let state = PartitionCheckpoint::decode(&self.checkpoint);
        state.map(|state| state.gaps().clone()).unwrap_or_default()
    }

    /// The retained offsets that no object has.
    pub(crate) fn holes(&self) -> Vec<Range<Offset>> {
        let starts = [self.log_start].into_iter().chain(self.objects.iter().map(|it| it.end));
        let ends = self.objects.iter().map(|it| it.start).chain([self.end]);
        starts.zip(ends).filter(|(start, end)| start < end).map(|(start, end)| start..end).collect()
    }

    /// The number of offsets in [`Self::holes`].
    pub(crate) fn missing_offsets(&self) -> u128 {
        self.holes().iter().map(|hole| u128::from(hole.end.get() - hole.start.get())).sum()
    }

    /// Removes objects, so that their offsets are copied again.
    pub(crate) fn discard(&mut self, is_discarded: impl Fn(&Object) -> bool) {
        let count = self.objects.len();
        self.objects.retain(|object| !is_discarded(object));
        if self.objects.len() < count {
            self.copied_whole_at = None;
        }
    }

    fn is_valid(&self) -> bool {
        let is_valid_object = |object: &Object| {
            object.start.max(self.log_start) < object.end
                && object.end <= self.end
                && object.bytes <= OBJECT_BYTES_MAX
                && is_run(&object.run)
                && is_hex(&object.sha256, SHA256_DIGITS)
        };

        self.log_start <= self.end
            && i64::try_from(self.end.get()).is_ok()
            && self.objects.iter().all(is_valid_object)
            && self.objects.is_sorted_by(|before, after| before.end <= after.start)
    }
}

impl Object {
    /// The name below the folder `data`.
    pub fn name(&self, PartitionId { topic, index }: PartitionId) -> String {
        format!("{topic}/{index}/{}-{}-{}-{}.log", self.start, self.end, self.run, self.sha256)
    }

    /// The run in a name, or `None` if it is not the name of a data object.
    pub(crate) fn run_in(name: &str) -> Option<&str> {
        let (_folder, stem) = name.strip_suffix(".log")?.rsplit_once('/')?;
        // The stem is `START-END-RUN-SHA256`.
        stem.split('-').nth(2)
    }
}

pub(crate) fn new_run_id() -> String {
    let (_, low_bits) = uuid::Uuid::new_v4().as_u64_pair();
    format!("{low_bits:016x}")
}

pub(crate) fn is_run(text: &str) -> bool {
    is_hex(text, RUN_DIGITS)
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

mod as_base64 {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use bytes::Bytes;
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Bytes, D::Error> {
        let text = String::deserialize(from)?;
        BASE64_STANDARD.decode(text).map(Bytes::from).map_err(de::Error::custom)
    }
}
