//! Starts and describes erasures. `task` does each node's part.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quipu_access::{AccessError, Principal};
use quipu_hosting::Hosting;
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
pub const NOT_COVERED: [&str; 7] = [
    "events with other keys, in other topics, or published after the start",
    "backups, until they are pruned",
    "exports, sinks and the copies of consumers",
    "batches that cannot be decoded",
    "the names of deleted streams in the audit log",
    "quarantine/ in a data directory, and the disks of removed nodes",
    "free disk blocks",
];
/// Aggregates keep their snapshots in a second store with this suffix.
const SNAPSHOTS_SUFFIX: &str = ".snapshots";
/// Each pattern is compared with all topics.
const PATTERNS_MAX: usize = 100;
const CALLS_IN_FLIGHT_MAX: usize = 32;
/// An erasure that takes longer is reported. A killed backup delays one by 5 minutes.
const SLOW_MINUTES: i64 = 15;
const STATUS_WAIT: Duration = Duration::from_secs(1);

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

/// An erasure, and the status of each node that it waits for.
pub type Described = (Arc<Erasure>, Vec<(NodeId, String)>);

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

/// The topics of an erasure.
pub type Topics = BTreeMap<TopicName, Arc<TopicRecord>>;

/// The topics that these names stand for, and those that have copies of their records.
pub fn select(image: &Image, names: &[String]) -> Result<Topics, ErasureError> {
    check_count("topics", names.len(), PARTITIONS_MAX)?;
    let patterns = names.iter().filter(|it| it.contains('*')).count();
    check_count("patterns", patterns.max(1), PATTERNS_MAX)?;

    let mut pending = Vec::new();
    for name in names {
        let before = pending.len();
        let topic = format!("{name:.300}");
        if TopicName::is_reserved(name) {
            return Err(ErasureError::Protected { topic });
        } else if name.contains('*') {
            let pattern = TopicPattern::new(name).map_err(ErasureError::invalid)?;
            let public = image.topics.values().filter(|it| !it.name.is_internal());
            pending.extend(public.filter(|it| pattern.is_match(it.name.as_str())));
        } else {
            let name = TopicName::new(name).map_err(ErasureError::invalid)?;
            pending.extend(image.names.topics_of(&name).iter().filter_map(|it| image.topic(it)));
        }
        if pending.len() == before {
            return Err(ErasureError::NoTopic { topic });
        }
    }

    let mut topics = Topics::new();
    while let Some(topic) = pending.pop() {
        if topics.insert(topic.name.clone(), Arc::clone(topic)).is_some() {
            continue;
        }

        let name = topic.name.as_str();
        let suffixes =
            [TOPIC_SUFFIX].into_iter().chain(topic.config.is_store.then_some(SNAPSHOTS_SUFFIX));
        let suffixed = suffixes.filter_map(|it| TopicName::new(&format!("{name}{it}")).ok());
        let of_queues =
            topic.queues.values().filter_map(|it| it.settings.dead_letter_topic(name).ok());
        for copy in suffixed.chain(of_queues) {
            pending.extend(image.names.topics_of(&copy).iter().filter_map(|it| image.topic(it)));
        }
    }

    let partitions: usize = topics.values().map(|it| it.partitions.len()).sum();
    check_count("partitions", partitions, PARTITIONS_MAX)?;
    Ok(topics)
}

/// What [`ErasureService`] needs in addition to the node: the owners of records and their copies.
pub struct ErasureEnv {
    pub hosting: Arc<Hosting>,
    pub queues: Arc<Queues>,
    pub streams: Arc<Streams>,
    /// Called when an erasure that this node saw open is complete.
    pub on_complete: Box<dyn Fn(&Erasure) + Send + Sync>,
}

/// A node's part in the erasures of its cluster.
pub struct ErasureService {
    pub(crate) node: Arc<Node>,
    pub(crate) env: ErasureEnv,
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
            let is_same = earlier.topics.values().all(|it| topics.contains_key(&it.name))
                && earlier.topics.len() == topics.len();
            let reason = "an erasure of other topics has this salt: use a new one";
            if !is_same {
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

    /// Reads the ends of the topics. It then checks their streams, so that none can have been
    /// created below those ends after the check.
    async fn erasable_ends(
        &self,
        topics: &Topics,
        keys: &[Bytes],
        deadline: Deadline,
    ) -> Result<BTreeMap<TopicId, ErasedTopic>, ErasureError> {
        let mut erased = BTreeMap::new();
        for (name, topic) in topics {
            let partitions: Vec<_> = topic.placed().map(|(id, _)| id).collect();
            let ends = stream::iter(partitions).map(|id| self.end_of(name, id, deadline));
            let ends = ends.buffered(CALLS_IN_FLIGHT_MAX).try_collect().await?;
            erased.insert(topic.id, ErasedTopic { name: name.clone(), ends });

            let source = name.as_str().strip_suffix(SNAPSHOTS_SUFFIX);
            let source = source.and_then(|it| topics.get(&TopicName::new(it).ok()?));
            if topic.config.is_store && source.is_none_or(|it| !it.config.is_store) {
                let checks = stream::iter(0..keys.len())
                    .map(|at| self.check_deleted(topic, &keys[at], at + 1, deadline));
                checks.buffered(CALLS_IN_FLIGHT_MAX).try_collect::<()>().await?;
            }
        }
        Ok(erased)
    }

    async fn end_of(
        &self,
        topic: &TopicName,
        id: PartitionId,
        deadline: Deadline,
    ) -> Result<Offset, ErasureError> {
        let own = async { self.node.own_bounds(id, deadline).await.map_err(|it| it.to_string()) };
        let call = (calls::PARTITION_BOUNDS, id.encode());
        let bounds: Progress = self.query_leader(topic, id, call, Box::pin(own), deadline).await?;
        Ok(bounds.high_watermark())
    }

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
            return Ok(());
        };

        let call = (calls::STREAM_HEAD, (id, name).encode());
        let own = self.live_head(id, name, deadline);
        match self.query_leader(&store.name, id, call, own, deadline).await? {
            0 => Ok(()),
            _ => Err(ErasureError::LiveStream { topic: store.name.clone(), number }),
        }
    }

    /// Serves [`calls::STREAM_HEAD`].
    pub(crate) async fn live_head(
        &self,
        id: PartitionId,
        name: &str,
        deadline: Deadline,
    ) -> Result<u64, String> {
        let located = async {
            let route = self.env.streams.route(id, name, deadline).await?;
            self.env.streams.locate(&route, name, None, 1, deadline).await
        };
        match Box::pin(located).await {
            Ok(located) => Ok(located.head()),
            Err(StreamsError::Rejected(StreamError::Deleted { .. })) => Ok(0),
            // The message of a rejection has the stream's name.
            Err(StreamsError::Rejected(error)) => Err(error.code().name().to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Calls the leader of a partition, or runs `own` if that is no other node.
    async fn query_leader<T: Payload + DeserializeOwned>(
        &self,
        topic: &TopicName,
        id: PartitionId,
        (kind, payload): (u32, Bytes),
        own: impl Future<Output = Result<T, String>>,
        deadline: Deadline,
    ) -> Result<T, ErasureError> {
        let result =
            match self.node.image().shard_of(id).and_then(|it| self.node.leader_elsewhere(it)) {
                Some(node) => match self.node.consensus.call(node, kind, payload, deadline).await {
                    Ok(bytes) => {
                        T::decode(bytes).ok_or_else(|| "the response is malformed".to_owned())
                    }
                    Err(error) => Err(error.to_string()),
                },
                None => own.await,
            };
        result.map_err(|reason| ErasureError::Unavailable {
            topic: topic.clone(),
            partition: id.index,
            reason,
        })
    }

    /// The nodes that the open erasure waits for, each with its status.
    pub async fn awaited_nodes(&self, image: &Image) -> Vec<(NodeId, String)> {
        let deadline = Deadline::after(&self.node.clock, STATUS_WAIT);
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

    /// Reports an erasure that is slow or waits for a node that is down. Only the controller does.
    pub fn warning(&self) -> Option<NodeWarning> {
        let image = self.node.image();
        let node = &self.node;
        let open = image.erasures.open().filter(|_| node.metadata.controller() == Some(node.id))?;

        let minutes = self.node.cluster_time().get().saturating_sub(open.started.get()) / 60_000;
        let id = open.id;
        let mut nodes = rounds::awaited(&image);
        nodes.retain(|it| minutes >= SLOW_MINUTES || !node.consensus.is_alive(*it));
        (!nodes.is_empty()).then(|| NodeWarning {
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
        self.env.hosting.erasing.status.lock().clone()
    }
}
