//! Encodes the metadata as table rows, and as one document for snapshots. It uses JSON because the
//! data is small and JSON is readable when troubleshooting. The tables have their own checksums.

pub(super) mod registry;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quipu_access::Directory;
use quipu_consensus::AppliedState;
use quipu_kv::Key;
use quipu_types::{ClusterId, DirectoryId, EntryId, FormatLevel, MetadataVersion, NodeId, ShardId};
use serde::{Deserialize, Serialize};

use crate::announcements::Announcements;
use crate::archive::ArchiveRecord;
use crate::audit::AuditHeads;
use crate::erasures::Erasures;
use crate::image::{
    Image, KafkaAddresses, Lookup, NodeRecord, PlannedMoves, ShardRecord, TopicRecord,
};
use crate::names::Names;
use crate::policy::Policies;
use crate::schemas::Registry;
use crate::sorted_map::SortedMap;
use crate::state_machine::State;

use registry::{Head, SchemaRow, SubjectRow};

/// The format version, the only one so far. It is stored on disk, so never reuse a number.
const VERSION: u32 = 1;

/// A row is damaged, or written by a newer release.
#[derive(Debug, thiserror::Error)]
#[error("a row of the metadata is damaged or from a newer release: {0}")]
pub struct InvalidRow(String);

/// All of the metadata except the topics, schemas and subjects. Unused features are omitted.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Core {
    #[serde(rename = "v")]
    format_version: u32,
    version: MetadataVersion,
    cluster: ClusterId,
    shards_per_node: u32,
    level: FormatLevel,
    founders: BTreeMap<NodeId, DirectoryId>,
    nodes: BTreeMap<NodeId, NodeRecord>,
    shards: BTreeMap<ShardId, ShardRecord>,
    #[serde(rename = "slices")]
    coordinator_shards: Vec<ShardId>,
    removed: BTreeMap<NodeId, DirectoryId>,
    planned: PlannedMoves,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    leader_racks: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Policies::is_empty")]
    policies: Policies,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    expelled: BTreeSet<NodeId>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    invited: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "Directory::is_empty")]
    access: Arc<Directory>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    kafka: BTreeMap<NodeId, KafkaAddresses>,
    #[serde(default, skip_serializing_if = "Names::is_empty")]
    names: Arc<Names>,
    #[serde(default, skip_serializing_if = "Announcements::is_empty")]
    announcements: Arc<Announcements>,
    #[serde(default, skip_serializing_if = "Head::is_empty")]
    registry: Head,
    #[serde(default, skip_serializing_if = "AuditHeads::is_empty")]
    audit: Arc<AuditHeads>,
    #[serde(default, skip_serializing_if = "Erasures::is_empty")]
    erasures: Arc<Erasures>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    last_backup_ms: Option<i64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    archive: Option<Arc<ArchiveRecord>>,
    next_shard: u32,
    next_replica: u64,
    /// The number of topics, used to detect missing rows.
    topics: usize,
}

impl Core {
    fn new(state: &State) -> Self {
        let image = &state.image;
        Self {
            format_version: VERSION,
            version: image.version,
            cluster: image.cluster,
            shards_per_node: image.shards_per_node,
            level: image.level,
            founders: image.founders.clone(),
            nodes: image.nodes.clone(),
            shards: image.shards.clone(),
            coordinator_shards: image.coordinator_shards.clone(),
            removed: image.removed.clone(),
            planned: image.planned.clone(),
            leader_racks: image.leader_racks.clone(),
            policies: Policies::clone(&image.policies),
            expelled: image.expelled.clone(),
            invited: image.invited.clone(),
            access: Arc::clone(&image.access),
            kafka: image.kafka.clone(),
            names: Arc::clone(&image.names),
            announcements: Arc::clone(&image.announcements),
            registry: Head::new(&image.schemas),
            audit: Arc::clone(&image.audit),
            erasures: Arc::clone(&image.erasures),
            last_backup_ms: image.last_backup_ms,
            archive: image.archive.clone(),
            next_shard: state.next_shard,
            next_replica: state.next_replica,
            topics: image.topics.len(),
        }
    }

    /// Builds the state, and checks that its nodes, shards and topics are consistent.
    fn into_state(
        self,
        schemas: Arc<Registry>,
        topics: impl Iterator<Item = Result<TopicRecord, InvalidRow>>,
    ) -> Result<State, InvalidRow> {
        if self.format_version != VERSION {
            let reason = format!("version {}, this release reads {VERSION}", self.format_version);
            return Err(InvalidRow(reason));
        }

        // Every field is listed, so a new field of `Image` does not compile until it is loaded.
        let mut image = Image {
            version: self.version,
            cluster: self.cluster,
            shards_per_node: self.shards_per_node,
            level: self.level,
            founders: self.founders,
            nodes: self.nodes,
            removed: self.removed,
            expelled: self.expelled,
            invited: self.invited,
            access: self.access,
            kafka: self.kafka,
            schemas,
            announcements: self.announcements,
            audit: self.audit,
            erasures: self.erasures,
            last_backup_ms: self.last_backup_ms,
            archive: self.archive,
            planned: self.planned,
            leader_racks: self.leader_racks,
            coordinator_shards: self.coordinator_shards,
            policies: Arc::new(self.policies),
            names: self.names,
            // `insert_shard` and `insert_topic` fill the remaining fields below.
            shards: BTreeMap::new(),
            topics: SortedMap::new(),
            lookup: Lookup::default(),
        };

        for (id, shard) in self.shards {
            let mut nodes = shard.replicas.iter().chain(&shard.leaving).map(|(_, node)| node);
            if let Some(node) = nodes.find(|node| !image.nodes.contains_key(node)) {
                return Err(InvalidRow(format!(
                    "shard {id} is on node {node}, which does not exist"
                )));
            }
            image.insert_shard(id, shard);
        }

        for topic in topics {
            let topic = topic?;
            if let Some(shard) = topic.partitions.iter().find(|id| !image.shards.contains_key(id)) {
                let name = topic.name;
                return Err(InvalidRow(format!(
                    "topic {name} is on shard {shard}, which does not exist"
                )));
            }
            if image.topic(&topic.name).is_some() || image.topic_by_id(&topic.id).is_some() {
                return Err(InvalidRow(format!("topic {} repeats a name or an id", topic.name)));
            }
            image.insert_topic(Arc::new(topic));
        }

        if image.topics.len() != self.topics {
            let found = image.topics.len();
            return Err(InvalidRow(format!("found {found} topics, expected {}", self.topics)));
        }
        Ok(State { image, next_shard: self.next_shard, next_replica: self.next_replica })
    }
}

/// The row of [`Key::Metadata`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RootRow {
    applied: Option<EntryId>,
    /// The membership as encoded by the consensus layer, in hexadecimal.
    membership: String,
    core: Core,
}

impl RootRow {
    pub(super) fn new(applied: &AppliedState, state: &State) -> Self {
        Self {
            applied: applied.applied,
            membership: quipu_types::hex(&applied.membership),
            core: Core::new(state),
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        encode(self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, InvalidRow> {
        decode(bytes)
    }

    /// Assembles the schema registry from the root row and the rows of its schemas and subjects.
    pub(super) fn registry(
        &self,
        schemas: &[(Key, Bytes)],
        subjects: &[(Key, Bytes)],
    ) -> Result<Arc<Registry>, InvalidRow> {
        let schemas = schemas.iter().map(|(_, row)| decode(row)).collect::<Result<_, _>>()?;
        let subjects = subjects.iter().map(|(_, row)| decode(row)).collect::<Result<_, _>>()?;
        self.core.registry.into_registry(schemas, subjects)
    }

    /// Assembles the state from the root row, the result of [`Self::registry`] and the topic rows.
    pub(super) fn into_state(
        self,
        schemas: Arc<Registry>,
        rows: &[(Key, Bytes)],
    ) -> Result<(AppliedState, State), InvalidRow> {
        let membership = from_hex(&self.membership)
            .ok_or_else(|| InvalidRow("membership is not hexadecimal".to_owned()))?;
        let topics = rows.iter().map(|(key, row)| {
            let topic: TopicRecord = decode(row)?;
            // A checkpoint finds a topic's row by the topic's id. It would never replace or delete
            // a row that is stored under another id.
            if *key != Key::MetadataTopic(topic.id) {
                return Err(InvalidRow(format!("topic {} is stored under another id", topic.name)));
            }
            Ok(topic)
        });
        let state = self.core.into_state(schemas, topics)?;
        Ok((AppliedState { applied: self.applied, membership }, state))
    }
}

/// The row of [`Key::MetadataTopic`].
pub(super) fn encode_topic(topic: &TopicRecord) -> Bytes {
    encode(topic)
}

/// A snapshot: the whole state in one document.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    core: Core,
    topics: Vec<TopicRecord>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    schemas: Vec<SchemaRow>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    subjects: Vec<SubjectRow>,
}

pub(crate) fn encode_state(state: &State) -> Bytes {
    let topics = state.image.topics.values().map(|topic| TopicRecord::clone(topic));
    encode(&Document {
        core: Core::new(state),
        topics: topics.collect(),
        schemas: registry::rows(state.image.schemas.schemas()),
        subjects: registry::rows(state.image.schemas.subjects()),
    })
}

pub(super) fn decode_state(bytes: &[u8]) -> Result<State, InvalidRow> {
    let document: Document = decode(bytes)?;
    let schemas = document.core.registry.into_registry(document.schemas, document.subjects)?;
    document.core.into_state(schemas, document.topics.into_iter().map(Ok))
}

fn encode(row: &impl Serialize) -> Bytes {
    Bytes::from(
        serde_json::to_vec(row).expect("strings, numbers and lists always serialize to JSON"),
    )
}

fn decode<T: for<'a> Deserialize<'a>>(bytes: &[u8]) -> Result<T, InvalidRow> {
    serde_json::from_slice(bytes).map_err(|error| InvalidRow(error.to_string()))
}

fn from_hex(text: &str) -> Option<Bytes> {
    let digits = text.as_bytes();
    if !digits.len().is_multiple_of(2) {
        return None;
    }
    digits
        .chunks(2)
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok())
        .collect()
}
