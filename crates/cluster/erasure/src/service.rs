//! Starts and describes erasures. `task` does each node's part.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use quipu_access::{AccessError, Principal};
use quipu_archive::Archiver;
use quipu_hosting::Hosting;
use quipu_indexes::Indexes;
use quipu_metadata::approval::TicketId;
use quipu_metadata::erasures::{ErasureRefusal, rounds};
use quipu_metadata::{Image, MetadataError, TopicPattern, TopicRecord};
use quipu_node::error::{RETRY_LATER, RouteError};
use quipu_node::{Node, Payload, calls};
use quipu_queues::Queues;
use quipu_runtime::Deadline;
use quipu_streams::{Streams, StreamsError};
use quipu_types::dead_letters::TOPIC_SUFFIX;
use quipu_types::erasure::{ErasedTopic, Erasure, KEYS_MAX, KeyHashes, PARTITIONS_MAX};
use quipu_types::health::{NodeWarning, WarningKind};
use quipu_types::stream::{StreamError, check_name};
use quipu_types::{
    NodeId, Offset, OperationError, PartitionId, PartitionIndex, Progress, TopicId, TopicName,
    named, partition_for_key,
};
use serde::de::DeserializeOwned;

/// The places that an erasure does not reach.
const NOT_COVERED: [&str; 6] = [
    "events with other keys, in other topics, or published after the start",
    "backups, until they are pruned",
    "exports, what sinks have delivered, and the copies of consumers and outboxes",
    "batches that cannot be decoded",
    "quarantine/ in a data directory, and the disks of removed nodes",
    "free disk blocks",
];
/// The further places, if a topic is archived.
const NOT_COVERED_IN_ARCHIVE: [&str; 4] = [
    "old versions, replicas and snapshots of the archive's bucket or directory",
    "the folder that a cluster has left in the archive before a restore",
    "archived topics that `quipu recover` has lost, until `quipu archive claim`",
    "a failed upload that the bucket stores much later, until the next sweep",
];
/// Aggregates keep their snapshots in a second store with this suffix.
const SNAPSHOTS_SUFFIX: &str = ".snapshots";
/// Maximum number of topic patterns in one request. It bounds the work, because each pattern is
/// compared with all topics.
const PATTERNS_MAX: usize = 100;
pub(crate) const CALLS_IN_FLIGHT_MAX: usize = 32;
/// The age from which an incomplete erasure causes a warning. It is well above the 5 minutes for
/// which the view of a killed backup can delay an erasure.
const SLOW_MINUTES: i64 = 15;
/// Each such amount in the archive adds a minute to [`SLOW_MINUTES`].
const SLOW_ARCHIVED_BYTES: u64 = 1 << 30;
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MINUTE_MS: i64 = 60_000;
/// The head that is reported for a stream that is deleted or was never written.
const NO_LIVE_HEAD: u64 = 0;

/// A request to erase keys. It has no `Debug`, so that they cannot be logged.
pub struct StartErasure {
    pub keys: Vec<Bytes>,
    /// Names, aliases or patterns.
    pub topics: Vec<String>,
    pub ticket: Option<String>,
    pub salt: [u8; 16],
    pub is_dry_run: bool,
}

impl StartErasure {
    /// Checks the number of keys and the form of the ticket.
    pub fn check(&self) -> Result<(), ErasureError> {
        check_count("keys", self.keys.len(), KEYS_MAX)?;
        if let Some(ticket) = &self.ticket {
            TicketId::try_from(ticket.clone()).map_err(ErasureError::invalid)?;
        }
        Ok(())
    }
}

/// An erasure and its progress.
#[derive(Debug)]
pub struct ErasureDescription {
    pub erasure: Arc<Erasure>,
    /// The nodes that the erasure waits for, each with its status.
    pub awaited_nodes: Vec<(NodeId, String)>,
}

/// Why an erasure was not started or described. No message contains a key, because messages are
/// written to the audit log.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum ErasureError {
    #[error("the request has {actual} {what}: use 1 to {limit} in one erasure")]
    #[op(InvalidErasure, effect = None, actual, limit)]
    Count { what: &'static str, actual: usize, limit: usize },
    #[error("{reason}")]
    #[op(InvalidErasure, effect = None)]
    Invalid { reason: String },
    #[error("no topic matches {topic:?}: `quipu topic list` shows the names")]
    #[op(UnknownTopic, effect = None, topic)]
    NoTopic { topic: String },
    #[error("{topic} is reserved for the cluster itself, and nothing can be erased from it")]
    #[op(TopicProtected, effect = None, topic)]
    Protected { topic: String },
    #[error(
        "key number {number} is a stream of the store {topic} that is not deleted: first run `quipu \
         stream delete {topic} KEY`"
    )]
    #[op(InvalidErasure, effect = None, topic, number)]
    LiveStream { topic: TopicName, number: usize },
    #[error("the erasure cannot start while {topic}/{partition} is unavailable: {reason}")]
    #[op(PartitionNotReady, effect = None, retry = RETRY_LATER, topic, partition)]
    Unavailable { topic: TopicName, partition: PartitionIndex, reason: String },
    #[error("there is no erasure {id}: `quipu erase list` shows those that the cluster has kept")]
    #[op(UnknownErasure, effect = None, id)]
    Unknown { id: u64 },
    #[error("a user may check {limit} keys per second for erasures at each node: slow down")]
    #[op(Throttled, effect = None, retry = *pause, quota = "erasure-checks", limit)]
    TooManyChecks { limit: u64, pause: Duration },
    #[error(transparent)]
    Refused(#[from] ErasureRefusal),
    #[error(transparent)]
    Access(#[from] AccessError),
    #[error(transparent)]
    Route(#[from] RouteError),
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl ErasureError {
    fn invalid(reason: impl ToString) -> Self {
        Self::Invalid { reason: reason.to_string() }
    }
}

fn check_count(what: &'static str, actual: usize, limit: usize) -> Result<(), ErasureError> {
    if !(1..=limit).contains(&actual) {
        return Err(ErasureError::Count { what, actual, limit });
    }
    Ok(())
}

/// The places that may still have the records of an erasure when it is complete.
#[must_use]
pub fn not_covered(erasure: &Erasure) -> Vec<String> {
    let was_archived = erasure.topics.values().any(|topic| topic.archive.is_some());
    let has_archived_finding = erasure.findings.iter().any(|it| it.place.node().is_none());

    let mut places = NOT_COVERED.to_vec();
    if was_archived || has_archived_finding {
        places.extend(NOT_COVERED_IN_ARCHIVE);
    }
    places.into_iter().map(str::to_owned).collect()
}

/// The topics of an erasure.
pub type Topics = BTreeMap<TopicName, Arc<TopicRecord>>;

/// The topics that these names stand for, and the topics that have copies of their records.
pub fn select(image: &Image, names: &[String]) -> Result<Topics, ErasureError> {
    check_count("topics", names.len(), PARTITIONS_MAX)?;
    let pattern_count = names.iter().filter(|name| name.contains('*')).count();
    if pattern_count > 0 {
        check_count("patterns", pattern_count, PATTERNS_MAX)?;
    }

    let mut pending = Vec::new();
    for name in names {
        pending.extend(matching_topics(image, name)?);
    }

    let mut topics = Topics::new();
    while let Some(topic) = pending.pop() {
        if topics.contains_key(&topic.name) {
            continue;
        }
        topics.insert(topic.name.clone(), Arc::clone(topic));
        for copy in names_of_copies(topic) {
            pending.extend(resolve_name(image, &copy));
        }
    }

    let partition_count: usize = topics.values().map(|topic| topic.partitions.len()).sum();
    check_count("partitions", partition_count, PARTITIONS_MAX)?;
    Ok(topics)
}

/// The topics that a name, an alias or a pattern stands for. There is at least one.
fn matching_topics<'a>(
    image: &'a Image,
    name: &str,
) -> Result<Vec<&'a Arc<TopicRecord>>, ErasureError> {
    let shortened_name = format!("{name:.300}");
    if TopicName::is_reserved(name) {
        return Err(ErasureError::Protected { topic: shortened_name });
    }

    let topics: Vec<_> = if name.contains('*') {
        let pattern = TopicPattern::new(name).map_err(ErasureError::invalid)?;
        image
            .topics
            .values()
            .filter(|topic| !topic.name.is_internal() && pattern.is_match(topic.name.as_str()))
            .collect()
    } else {
        let name = TopicName::new(name).map_err(ErasureError::invalid)?;
        resolve_name(image, &name)
    };
    if topics.is_empty() {
        return Err(ErasureError::NoTopic { topic: shortened_name });
    }
    Ok(topics)
}

/// The topic with this name, or the topics of the alias with this name.
fn resolve_name<'a>(image: &'a Image, name: &TopicName) -> Vec<&'a Arc<TopicRecord>> {
    image.names.topics_of(name).iter().filter_map(|topic| image.topic(topic)).collect()
}

/// The names under which a topic's dead letters and snapshots would be stored. An invalid name is
/// omitted, because no topic can have it.
fn names_of_copies(topic: &TopicRecord) -> Vec<TopicName> {
    let name = topic.name.as_str();
    let mut suffixes = vec![TOPIC_SUFFIX];
    if topic.config.is_store {
        suffixes.push(SNAPSHOTS_SUFFIX);
    }

    let mut copies = Vec::new();
    for suffix in suffixes {
        if let Ok(copy) = TopicName::new(&format!("{name}{suffix}")) {
            copies.push(copy);
        }
    }
    for queue in topic.queues.values() {
        if let Ok(copy) = queue.settings.dead_letter_topic(name) {
            copies.push(copy);
        }
    }
    copies
}

/// Whether the topic `name` holds the snapshots of one of the stores among `topics`.
fn holds_snapshots(name: &TopicName, topics: &Topics) -> bool {
    let Some(source) = name.as_str().strip_suffix(SNAPSHOTS_SUFFIX) else { return false };
    let Ok(source_name) = TopicName::new(source) else { return false };
    topics.get(&source_name).is_some_and(|topic| topic.config.is_store)
}

/// What [`ErasureService`] needs in addition to the node: the owners of records and their copies.
pub struct ErasureEnv {
    pub hosting: Arc<Hosting>,
    pub archiver: Arc<Archiver>,
    pub queues: Arc<Queues>,
    pub indexes: Arc<Indexes>,
    pub streams: Arc<Streams>,
    /// Called when an erasure that this node saw open is complete.
    pub on_complete: Box<dyn Fn(&Erasure) + Send + Sync>,
}

/// A node's part in the erasures of its cluster.
pub struct ErasureService {
    pub(crate) node: Arc<Node>,
    pub(crate) env: ErasureEnv,
    /// Why this node's last pass over the archive has failed.
    pub(crate) archive_failure: Mutex<Option<String>>,
}

impl ErasureService {
    /// Opens an erasure, or returns the one that an earlier attempt has opened. The request must
    /// have passed [`StartErasure::check`], and `topics` are what [`select`] found in `image`.
    pub async fn begin(
        &self,
        request: &StartErasure,
        topics: &Topics,
        principal: &Principal,
        image: &Image,
        deadline: Deadline,
    ) -> Result<Arc<Erasure>, ErasureError> {
        let keys = KeyHashes::new(request.salt, &request.keys);
        if let Some(earlier) = image.erasures.admit(&keys)? {
            let has_same_topics =
                earlier.topics.values().all(|topic| topics.contains_key(&topic.name))
                    && earlier.topics.len() == topics.len();
            if !has_same_topics {
                let reason = "an erasure of other topics has this salt: use a new one";
                return Err(ErasureError::invalid(reason));
            }
            return Ok(Arc::clone(earlier));
        }

        let erasure = Erasure {
            requested_by: principal.to_string(),
            ticket: request.ticket.clone(),
            started: self.node.cluster_time(),
            keys,
            topics: self.erasable_ends(topics, &request.keys, deadline).await?,
            ..Erasure::default()
        };
        if request.is_dry_run {
            return Ok(Arc::new(erasure));
        }

        let id = self.node.metadata.start_erasure(erasure.clone(), deadline).await?;
        Ok(Arc::new(Erasure { id, ..erasure }))
    }

    /// Reads the end offsets of the topics, below which records will be erased, and checks that no
    /// key names a live stream of a store. The offsets are read first. A stream that is created
    /// after the check therefore starts above them, and is not erased.
    async fn erasable_ends(
        &self,
        topics: &Topics,
        keys: &[Bytes],
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicId, ErasedTopic>, ErasureError> {
        let mut erased_topics = BTreeMap::new();
        for (name, topic) in topics {
            let partitions: Vec<_> = topic.placed().map(|(id, _)| id).collect();
            let ends = stream::iter(partitions)
                .map(|id| self.end_of(name, id, deadline))
                .buffered(CALLS_IN_FLIGHT_MAX)
                .try_collect()
                .await?;
            let archive = self.describe_archive(topic, deadline).await?;
            erased_topics.insert(topic.id, ErasedTopic { name: name.clone(), ends, archive });

            if topic.config.is_store && !holds_snapshots(name, topics) {
                stream::iter(0..keys.len())
                    .map(|index| self.check_deleted(topic, &keys[index], index + 1, deadline))
                    .buffered(CALLS_IN_FLIGHT_MAX)
                    .try_collect::<()>()
                    .await?;
            }
        }
        Ok(erased_topics)
    }

    async fn end_of(
        &self,
        topic: &TopicName,
        id: PartitionId,
        deadline: Deadline,
    ) -> Result<Offset, ErasureError> {
        let local_query =
            async { self.node.own_bounds(id, deadline).await.map_err(|it| it.to_string()) };
        let call = (calls::PARTITION_BOUNDS, id.encode());
        let bounds: Progress =
            self.query_leader(topic, id, call, Box::pin(local_query), deadline).await?;
        Ok(bounds.high_watermark())
    }

    /// Checks that a key names no live stream. The error has the key's `number` instead of the key.
    async fn check_deleted(
        &self,
        store: &TopicRecord,
        key: &Bytes,
        number: usize,
        deadline: Deadline,
    ) -> Result<(), ErasureError> {
        let index = PartitionIndex::new(partition_for_key(key, store.partitions_first));
        let id = PartitionId::new(store.id, index);
        let Some(name) = str::from_utf8(key).ok().filter(|it| check_name(it).is_ok()) else {
            // No stream can have this key as its name.
            return Ok(());
        };

        let call = (calls::STREAM_HEAD, (id, name).encode());
        let local_query = self.live_head(id, name, deadline);
        let head = self.query_leader(&store.name, id, call, local_query, deadline).await?;
        if head != NO_LIVE_HEAD {
            return Err(ErasureError::LiveStream { topic: store.name.clone(), number });
        }
        Ok(())
    }

    /// The head of a stream, or [`NO_LIVE_HEAD`]. Serves [`calls::STREAM_HEAD`].
    pub(crate) async fn live_head(
        &self,
        id: PartitionId,
        name: &str,
        deadline: Deadline,
    ) -> Result<u64, String> {
        let lookup = async {
            let route = self.env.streams.route(id, name, deadline).await?;
            self.env.streams.locate(&route, name, None, 1, deadline).await
        };
        match Box::pin(lookup).await {
            Ok(located) => Ok(located.head()),
            Err(StreamsError::Rejected(StreamError::Deleted { .. })) => Ok(NO_LIVE_HEAD),
            // Only the code is returned, because the message has the stream's name, which is a key.
            Err(StreamsError::Rejected(error)) => Err(error.code().name().to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Calls the leader of a partition, or runs `local_query` if no other node is known to lead it.
    pub(crate) async fn query_leader<T: Payload + DeserializeOwned>(
        &self,
        topic: &TopicName,
        id: PartitionId,
        (kind, payload): (u32, Bytes),
        local_query: impl Future<Output = Result<T, String>>,
        deadline: Deadline,
    ) -> Result<T, ErasureError> {
        let remote_leader =
            self.node.image().shard_of(id).and_then(|shard| self.node.leader_elsewhere(shard));
        let result = match remote_leader {
            Some(leader) => match self.node.consensus.call(leader, kind, payload, deadline).await {
                Ok(bytes) => T::decode(bytes).ok_or_else(|| "the response is malformed".to_owned()),
                Err(error) => Err(error.to_string()),
            },
            None => local_query.await,
        };
        result.map_err(|reason| ErasureError::Unavailable {
            topic: topic.clone(),
            partition: id.index,
            reason,
        })
    }

    /// The nodes that the open erasure waits for, each with its status.
    pub async fn awaited_nodes(&self, image: &Image) -> Vec<(NodeId, String)> {
        let deadline = Deadline::after(&self.node.clock, STATUS_TIMEOUT);
        let statuses = rounds::awaited(image).into_iter().map(|node| async move {
            if node == self.node.id {
                return (node, self.status());
            }
            let consensus = &self.node.consensus;
            match consensus.call(node, calls::ERASURE_STATUS, Bytes::new(), deadline).await {
                Ok(status) => (node, String::from_utf8_lossy(&status).into_owned()),
                Err(_) => {
                    (node, "it does not respond: start it, or replace or remove it".to_owned())
                }
            }
        });
        futures::future::join_all(statuses).await
    }

    /// The warning about an erasure that is slow or waits for a node that is down. Returns `None`
    /// on all nodes but the controller, so that the warning is listed once.
    pub fn warning(&self) -> Option<NodeWarning> {
        let image = self.node.image();
        let node = &self.node;
        let erasure = image.erasures.open()?;
        if node.metadata.controller() != Some(node.id) {
            return None;
        }

        let minutes = node.cluster_time().get().saturating_sub(erasure.started.get()) / MINUTE_MS;
        let mut nodes = rounds::awaited(&image);
        let archive_minutes = (erasure.archived_bytes() / SLOW_ARCHIVED_BYTES).cast_signed();
        if minutes < SLOW_MINUTES + archive_minutes {
            nodes.retain(|awaited| !node.consensus.is_alive(*awaited));
        }
        if nodes.is_empty() {
            return None;
        }

        let id = erasure.id;
        Some(NodeWarning {
            kind: WarningKind::Erasure,
            problem: format!(
                "erasure {id} is incomplete after {minutes} min, and waits for {}",
                named("node", &nodes)
            ),
            advice: format!("`quipu erase show {id}` gives the reason"),
            is_accepted: false,
        })
    }

    pub(crate) fn status(&self) -> String {
        let status = self.env.hosting.erasing.status.lock().clone();
        match &*self.archive_failure.lock() {
            Some(failure) => format!("{status}; {failure}"),
            None => status,
        }
    }

    pub(crate) fn set_status(&self, status: &str) {
        status.clone_into(&mut self.env.hosting.erasing.status.lock());
    }
}
