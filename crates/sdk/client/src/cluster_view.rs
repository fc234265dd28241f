//! The client's cached view of the nodes and partition leaders.
//!
//! The view is immutable and is replaced as a whole. A hint from a server updates one leader
//! immediately, and a refresh updates the rest. Nodes are queried in rotation, so that the client
//! does not keep using an isolated node with stale metadata. An unresponsive node causes only a
//! short delay: see [`crate::refresh::HedgedMetadataRequest`].

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use quipu_proto::v1;
use quipu_types::{ByteCount, ErrorCode, NodeId, TopicId, limits, parse_duration_ms};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::Error;

/// Number of consecutive responses that must report a topic as unknown before it is dropped. A
/// single response may predate the topic.
const UNKNOWN_REPORTS_MAX: u8 = 3;
/// How long an unresponsive address stays at the end of the list of addresses to try. The time is
/// limited, because the nodes that do respond may be the ones that are partitioned from the
/// cluster.
const UNRESPONSIVE_BACKOFF: Duration = Duration::from_secs(10);
/// How long after a new metadata version has arrived a response with an older version may still be
/// in flight. Within this time, an older response is not taken as evidence of a restore.
const REORDERING_WINDOW: Duration = Duration::from_secs(2);

/// Whether a client reaches its cluster. See [`crate::Client::connection_state`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConnectionState {
    /// A node responded to the latest request for metadata. Single partitions may still be
    /// unavailable.
    Connected,
    /// The latest request for metadata failed at every address. The client keeps retrying.
    Reconnecting,
}

/// A snapshot of the client's cluster metadata.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) cluster_id: String,
    /// The metadata version of the newest response. Responses with older versions come from lagging
    /// nodes, unless the cluster was restored.
    version: u64,
    /// When `version` first arrived.
    version_at: Option<Instant>,
    pub(crate) nodes: BTreeMap<NodeId, String>,
    /// Nodes that a majority of the cluster cannot reach.
    pub(crate) lost_nodes: BTreeSet<NodeId>,
    pub(crate) topics: HashMap<Arc<str>, Arc<Topic>>,
    /// The topics of each alias that this client has used. All other state is kept under the names
    /// of topics, so a change of an alias does not affect records that are already enqueued.
    pub(crate) aliases: HashMap<Arc<str>, Arc<[Arc<str>]>>,
}

impl View {
    /// The nodes that may be leaders: all except those that a majority cannot reach.
    pub(crate) fn live_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.keys().copied().filter(|node| !self.lost_nodes.contains(node))
    }

    /// Whether a response is older than the view. The controller never lags, so an older version
    /// from it means that the cluster was restored to an earlier state, which replaces the view.
    fn is_ahead_of(&self, response: &v1::MetadataResponse, from: &str) -> bool {
        let is_from_controller = response
            .nodes
            .iter()
            .any(|node| Some(node.node_id) == response.controller_node && node.address == from);
        let may_be_overtaken = self.version_at.is_none_or(|at| at.elapsed() < REORDERING_WINDOW);
        let is_restored = is_from_controller && !may_be_overtaken;
        response.version < self.version && !is_restored
    }

    /// The node that advertises an address.
    pub(crate) fn node_at(&self, address: &str) -> Option<NodeId> {
        self.nodes.iter().find(|(_, known)| *known == address).map(|(node, _)| *node)
    }
}

/// A topic and its partitions' leaders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topic {
    /// The topic's name.
    pub name: Arc<str>,
    /// Its id.
    pub id: TopicId,
    /// The leaders by partition index. `None` during an election.
    pub(crate) leaders: Vec<Option<NodeId>>,
    /// The partition count at creation. It places the records whose ticket may be cancelled already.
    pub partitions_first: u32,
    pub(crate) batch_bytes_max: usize,
    /// Whether records must have keys, because the topic is compacted.
    pub requires_keys: bool,
    /// Whether the topic validates schemas.
    pub requires_schemas: bool,
    /// Whether the topic has streams, and accepts only appends.
    pub is_store: bool,
    /// Whether the leader replaces timestamps, or allows them more than an hour ahead.
    pub(crate) accepts_future_timestamps: bool,
    /// Number of consecutive responses that reported the topic as unknown.
    pub(crate) unknown_reports: u8,
}

impl Topic {
    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Number of partitions.
    pub fn partitions(&self) -> u32 {
        u32::try_from(self.leaders.len()).expect("bounded by TOPIC_PARTITIONS_MAX")
    }

    /// These partitions, which must exist, or all partitions if the list is empty.
    pub(crate) fn select_partitions(&self, indexes: &[u32]) -> Result<Vec<u32>, Error> {
        let count = self.partitions();
        if indexes.is_empty() {
            return Ok((0..count).collect());
        }
        match indexes.iter().find(|index| **index >= count) {
            None => Ok(indexes.to_vec()),
            Some(index) => {
                let text = format!(
                    "topic {:?} has {count} partition(s); partition {index} does not exist",
                    self.name
                );
                Err(Error::local(ErrorCode::UnknownPartition, text))
            }
        }
    }

    pub(crate) fn leader(&self, partition: u32) -> Option<NodeId> {
        self.leaders.get(usize::try_from(partition).ok()?).copied().flatten()
    }
}

/// The view, and the state for refreshing it.
#[derive(Debug)]
pub(crate) struct ClusterView {
    view: ArcSwap<View>,
    bootstrap: Vec<String>,
    /// Addresses to use instead of those that the nodes advertise.
    pub(crate) node_addresses: std::sync::OnceLock<BTreeMap<String, String>>,
    /// By how many milliseconds the cluster's clock was ahead of this process's clock, at the first
    /// response that had a time.
    pub(crate) ahead_ms: std::sync::OnceLock<i64>,
    /// The round-robin index of the node to query next.
    rotation: AtomicUsize,
    contacts: Mutex<Contacts>,
    /// Signals that a refresh is needed.
    pub(crate) refresh_requested: Arc<Notify>,
    /// Counts changes and finished refreshes.
    pub(crate) changed: watch::Sender<u64>,
    pub(crate) connection: watch::Sender<ConnectionState>,
}

/// Which addresses have recently responded or failed.
#[derive(Debug, Default)]
struct Contacts {
    /// The address that responded most recently.
    latest_address: Option<String>,
    /// Addresses that did not respond to their last request, and the time of that failure.
    unresponsive_since: BTreeMap<String, Instant>,
    /// Whether the latest metadata came from an isolated node.
    is_isolated: bool,
}

impl ClusterView {
    pub(crate) fn new(bootstrap: Vec<String>) -> Self {
        Self {
            view: ArcSwap::default(),
            bootstrap,
            node_addresses: <_>::default(),
            ahead_ms: <_>::default(),
            rotation: AtomicUsize::new(0),
            contacts: Mutex::default(),
            refresh_requested: Arc::default(),
            changed: watch::Sender::new(0),
            connection: watch::Sender::new(ConnectionState::Connected),
        }
    }

    pub(crate) fn load(&self) -> arc_swap::Guard<Arc<View>> {
        self.view.load()
    }

    /// A topic from the cache, if it is there.
    pub(crate) fn topic(&self, name: &str) -> Option<Arc<Topic>> {
        self.view.load().topics.get(name).cloned()
    }

    /// The topics of an alias, if the cache has an alias with this name.
    pub(crate) fn alias(&self, name: &str) -> Option<Arc<[Arc<str>]>> {
        self.view.load().aliases.get(name).cloned()
    }

    /// The topic to which records for `name` go, if it is in the cache: the topic with this name, or
    /// the last topic of the alias with this name.
    pub(crate) fn written_topic(&self, name: &str) -> Option<Arc<Topic>> {
        let view = self.view.load();
        if let Some(topic) = view.topics.get(name) {
            return Some(Arc::clone(topic));
        }
        let last_topic = view.aliases.get(name)?.last()?;
        view.topics.get(last_topic).cloned()
    }

    /// The leader of a partition, if one is known.
    pub(crate) fn leader(&self, topic: &str, partition: u32) -> Option<NodeId> {
        self.view.load().topics.get(topic)?.leader(partition)
    }

    pub(crate) fn bootstrap(&self) -> &[String] {
        &self.bootstrap
    }

    /// Requests a metadata refresh. [`Self::changes`] signals when it is done.
    pub(crate) fn want_refresh(&self) {
        self.refresh_requested.notify_one();
    }

    /// Wakes after each change and each refresh.
    pub(crate) fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }

    /// Records that an address did not respond. Other addresses are preferred for a while.
    pub(crate) fn mark_unresponsive(&self, address: &str) {
        self.contacts().unresponsive_since.insert(address.to_owned(), Instant::now());
    }

    /// Records that a node did not respond.
    pub(crate) fn mark_node_unresponsive(&self, node: NodeId) {
        if let Some(address) = self.view.load().nodes.get(&node) {
            self.mark_unresponsive(address);
        }
    }

    /// Records that an address responded.
    pub(crate) fn mark_responsive(&self, address: &str) {
        let mut contacts = self.contacts();
        contacts.unresponsive_since.remove(address);
        contacts.latest_address = Some(address.to_owned());
    }

    /// Records the outcome of a request for metadata that any node could have served.
    pub(crate) fn set_connection(&self, state: ConnectionState) {
        let has_changed = self.connection.send_if_modified(|current| {
            let has_changed = *current != state;
            *current = state;
            has_changed
        });
        if has_changed {
            tracing::info!(?state, "the connection to the cluster changed");
        }
    }

    /// Records whether the metadata in use came from an isolated node, and may therefore be stale.
    /// Warns when that starts to be the case.
    pub(crate) fn record_isolation(&self, address: &str, is_isolated: bool) {
        let was_isolated = std::mem::replace(&mut self.contacts().is_isolated, is_isolated);
        if is_isolated && !was_isolated {
            tracing::warn!(
                %address,
                "only a node that is cut off from the majority responds: what it reports may be \
                 out of date"
            );
        }
    }

    /// Whether only nodes that are cut off from the majority respond.
    pub(crate) fn is_isolated(&self) -> bool {
        self.contacts().is_isolated
    }

    /// Resolves once `grace` has passed and the latest refresh has reached no node of the majority.
    pub(crate) async fn outage_after(&self, grace: Duration) {
        tokio::time::sleep(grace).await;
        let is_connected = || *self.connection.borrow() == ConnectionState::Connected;
        let mut refreshes = self.changes();
        while is_connected() && !self.is_isolated() {
            refreshes.changed().await.expect("the view has the sender");
        }
    }

    fn contacts(&self) -> MutexGuard<'_, Contacts> {
        self.contacts.lock()
    }

    /// The addresses to try, in order. First come the known nodes, round-robin. Then come the
    /// bootstrap addresses, because all nodes may have moved. Last come unresponsive addresses and
    /// nodes that a majority cannot reach.
    pub(crate) fn addresses(&self) -> Vec<String> {
        let view = self.view.load();
        let mut addresses: Vec<String> = view.nodes.values().cloned().collect();
        if !addresses.is_empty() {
            let rotation = self.rotation.fetch_add(1, Ordering::Relaxed) % addresses.len();
            addresses.rotate_left(rotation);
        }

        for address in &self.bootstrap {
            if !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }

        let is_lost =
            |address: &str| view.node_at(address).is_some_and(|it| view.lost_nodes.contains(&it));
        let mut contacts = self.contacts();
        contacts.unresponsive_since.retain(|_, since| since.elapsed() < UNRESPONSIVE_BACKOFF);
        addresses.sort_by_key(|address| {
            contacts.unresponsive_since.contains_key(address) || is_lost(address)
        });
        addresses
    }

    /// A node for a request that any node can serve: the node that responded most recently, or else
    /// the next in round-robin order.
    pub(crate) fn any_node(&self) -> Option<NodeId> {
        let latest_address = self.contacts().latest_address.clone();
        // Call this even if `latest_address` is used, because it advances the rotation.
        let next_node = self.next_node();
        latest_address.and_then(|address| self.view.load().node_at(&address)).or(next_node)
    }

    /// The next node in round-robin order, for a request that has failed at another node.
    pub(crate) fn next_node(&self) -> Option<NodeId> {
        let view = self.view.load();
        self.addresses().iter().find_map(|address| view.node_at(address))
    }

    /// Merges a metadata response into the view.
    ///
    /// # Errors
    /// If the response comes from a different cluster.
    pub(crate) fn merge(&self, response: &v1::MetadataResponse, from: &str) -> Result<(), Error> {
        let cluster_id = self.view.load().cluster_id.clone();
        if !cluster_id.is_empty()
            && !response.cluster_id.is_empty()
            && cluster_id != response.cluster_id
        {
            let reported_id = &response.cluster_id;
            return Err(Error::invalid(format!(
                "{from} belongs to cluster {reported_id}, this client is connected to {cluster_id}"
            )));
        }

        if let Some(time_ms) = response.time_ms {
            self.ahead_ms.get_or_init(|| time_ms.saturating_sub(crate::clock::wall().get()));
        }

        let live_nodes: Vec<u64> =
            response.nodes.iter().filter(|node| node.is_alive).map(|node| node.node_id).collect();
        self.update(|view| {
            if view.is_ahead_of(response, from) {
                return;
            }
            if response.version < view.version {
                // The cluster was restored to an earlier state, in which a topic may have fewer
                // partitions. Merging never removes partitions, so drop the cached topics first.
                view.topics.retain(|name, _| response.topics.iter().all(|it| *it.name != **name));
            }
            if response.version != view.version {
                view.version = response.version;
                view.version_at = Some(Instant::now());
            }

            if !response.cluster_id.is_empty() {
                view.cluster_id.clone_from(&response.cluster_id);
            }
            if !response.nodes.is_empty() {
                view.nodes = response
                    .nodes
                    .iter()
                    .map(|node| (NodeId::new(node.node_id), self.address_of(node)))
                    .collect();
                view.lost_nodes = lost_nodes(&response.nodes);
            }

            for topic in &response.topics {
                merge_topic_metadata(view, topic, &live_nodes);
            }
            for alias in &response.aliases {
                view.topics.remove(alias.name.as_str());
                let topics = alias.topics.iter().map(|topic| topic.as_str().into()).collect();
                view.aliases.insert(alias.name.as_str().into(), topics);
            }
        });
        Ok(())
    }

    /// The address at which this client reaches a node.
    fn address_of(&self, node: &v1::Node) -> String {
        let replacement = self.node_addresses.get().and_then(|mapping| mapping.get(&node.address));
        replacement.unwrap_or(&node.address).clone()
    }

    /// Merges a topic that this client created or changed, because other nodes may not know it yet.
    ///
    /// A description has its settings only as text, so this derives the fields that a node computes
    /// for a metadata response. The next refresh replaces them with the node's values.
    pub(crate) fn merge_topic(&self, topic: &v1::TopicDescription) {
        let partitions = topic.partitions.iter().map(|partition| v1::PartitionMetadata {
            leader_node: partition.leader_node,
            replica_nodes: partition.replica_nodes.clone(),
        });
        let setting = |key| {
            let entry = topic.config.iter().find(|entry| entry.key == key);
            entry.map_or("", |entry| entry.value.as_str())
        };
        let limit = setting("max-batch-bytes").parse::<ByteCount>().ok();
        let has_raised_timestamp_limit = parse_duration_ms(setting("timestamp-ahead-max"))
            .is_some_and(|ahead_ms| ahead_ms > limits::TIMESTAMP_AHEAD_MS_MAX.unsigned_abs());

        let topic = v1::TopicMetadata {
            name: topic.name.clone(),
            topic_id: topic.topic_id.clone(),
            partitions: partitions.collect(),
            partitions_first: topic.partitions_first,
            max_batch_bytes: limit.and_then(|it| u32::try_from(it.get()).ok()).unwrap_or(0),
            requires_keys: setting("cleanup-policy").contains("compact"),
            is_store: setting(quipu_types::stream::SETTING) == "on",
            requires_schemas: matches!(setting("schema-validation"), "id" | "full"),
            has_log_append_time: setting("timestamp-type") == "log-append",
            accepts_future_timestamps: has_raised_timestamp_limit,
            ..v1::TopicMetadata::default()
        };
        self.update(|view| merge_topic_metadata(view, &topic, &[]));
    }

    /// Records the leader of a partition that a server reported.
    pub(crate) fn set_leader(&self, topic: &str, partition: u32, leader: NodeId) {
        let Ok(index) = usize::try_from(partition) else { return };
        self.update(|view| {
            let Some(cached_topic) = view.topics.get_mut(topic) else { return };
            if cached_topic.leaders.get(index).is_some_and(|current| *current != Some(leader)) {
                Arc::make_mut(cached_topic).leaders[index] = Some(leader);
            }
        });
    }

    /// Drops a topic that was deleted, or that this client changed.
    pub(crate) fn forget_topic(&self, name: &str) {
        self.update(|view| {
            view.topics.remove(name);
        });
    }

    fn update(&self, mut change: impl FnMut(&mut View)) {
        self.view.rcu(|view| {
            let mut next = View::clone(view);
            change(&mut next);
            next
        });
        self.changed.send_modify(|count| *count += 1);
    }
}

/// The nodes that the responding node cannot reach. If the responding node cannot reach a majority,
/// it is itself partitioned, and the result is empty.
fn lost_nodes(nodes: &[v1::Node]) -> BTreeSet<NodeId> {
    let silent_nodes: BTreeSet<NodeId> =
        nodes.iter().filter(|node| !node.is_alive).map(|node| NodeId::new(node.node_id)).collect();
    if silent_nodes.len() * 2 < nodes.len() { silent_nodes } else { BTreeSet::new() }
}

/// The node to send a partition's requests to: its leader, or a live replica if no leader is known.
/// That replica can report the reason, for example that too few replicas are alive.
fn leader_or_live_replica(partition: &v1::PartitionMetadata, live_nodes: &[u64]) -> Option<NodeId> {
    if let Some(leader) = partition.leader_node {
        return Some(NodeId::new(leader));
    }
    partition
        .replica_nodes
        .iter()
        .copied()
        .find(|replica| live_nodes.contains(replica))
        .map(NodeId::new)
}

/// Merges one topic of a response. A topic or partition that the responding node does not know is
/// kept in the view, because that node's metadata may be stale and a topic never loses partitions.
/// If the topic was in fact deleted, a producer finds out when it sends records. A topic is dropped
/// only after several consecutive responses report it as unknown. If topics were never dropped, a
/// client that reads short-lived topics would request metadata for an ever-growing list of topics.
fn merge_topic_metadata(view: &mut View, topic: &v1::TopicMetadata, live_nodes: &[u64]) {
    let has_error =
        |code: ErrorCode| topic.error.as_ref().is_some_and(|error| error.name == code.name());

    // A node never lists an alias among the topics, so this name is no longer an alias. The
    // exceptions are the two errors below, with which the node has not resolved the name at all.
    let is_undecided =
        has_error(ErrorCode::ControllerUnavailable) || has_error(ErrorCode::CredentialExpired);
    if !is_undecided {
        view.aliases.remove(topic.name.as_str());
    }

    if has_error(ErrorCode::UnknownTopic) {
        let name = topic.name.as_str();
        if let Some(cached_topic) = view.topics.get_mut(name)
            && cached_topic.unknown_reports + 1 < UNKNOWN_REPORTS_MAX
        {
            Arc::make_mut(cached_topic).unknown_reports += 1;
        } else {
            view.topics.remove(name);
        }
        return;
    }

    if topic.error.is_some() {
        return;
    }
    let Some(id) = TopicId::from_slice(&topic.topic_id) else { return };

    let name: Arc<str> = topic.name.as_str().into();
    let batch_bytes_max = usize::try_from(topic.max_batch_bytes)
        .ok()
        .filter(|bytes| *bytes > 0)
        .unwrap_or(limits::BATCH_BYTES_MAX_DEFAULT);
    let mut leaders: Vec<Option<NodeId>> =
        topic.partitions.iter().map(|it| leader_or_live_replica(it, live_nodes)).collect();
    if let Some(previous) = view.topics.get(&name).filter(|previous| previous.id == id) {
        // Keep the partitions that the responding node does not know yet.
        leaders.extend(previous.leaders.iter().skip(leaders.len()));
    }

    let cached_topic = Topic {
        name: name.clone(),
        id,
        leaders,
        partitions_first: topic.partitions_first,
        batch_bytes_max,
        requires_keys: topic.requires_keys,
        requires_schemas: topic.requires_schemas,
        is_store: topic.is_store,
        accepts_future_timestamps: topic.has_log_append_time || topic.accepts_future_timestamps,
        unknown_reports: 0,
    };
    view.topics.insert(name, Arc::new(cached_topic));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_wait_ends_after_its_grace_only_in_an_outage() {
        let view = ClusterView::new(Vec::new());
        let grace = Duration::from_secs(2);
        assert!(tokio::time::timeout(2 * grace, view.outage_after(grace)).await.is_err());
        view.set_connection(ConnectionState::Reconnecting);
        assert!(tokio::time::timeout(2 * grace, view.outage_after(grace)).await.is_ok());
    }

    fn response(cluster: &str, leaders: &[Option<u64>]) -> v1::MetadataResponse {
        let partitions = leaders
            .iter()
            .map(|leader| v1::PartitionMetadata { leader_node: *leader, replica_nodes: vec![] });
        v1::MetadataResponse {
            cluster_id: cluster.to_owned(),
            nodes: vec![
                v1::Node { node_id: 1, address: "n1:1".to_owned(), ..Default::default() },
                v1::Node { node_id: 2, address: "n2:1".to_owned(), ..Default::default() },
            ],
            topics: vec![v1::TopicMetadata {
                name: "fees".to_owned(),
                topic_id: vec![7; 16].into(),
                partitions: partitions.collect(),
                ..Default::default()
            }],
            ..Default::default()
        }
    }

    #[test]
    fn a_hint_changes_one_leader_and_wakes_watchers() {
        let view = ClusterView::new(vec!["b:1".to_owned()]);
        view.merge(&response("c", &[Some(1), None]), "b:1").unwrap();
        let changes = view.changes();
        view.set_leader("fees", 1, NodeId::new(2));
        assert!(changes.has_changed().unwrap());
        let topic = view.topic("fees").unwrap();
        assert_eq!(topic.leaders, [Some(NodeId::new(1)), Some(NodeId::new(2))]);
        assert_eq!(topic.batch_bytes_max, limits::BATCH_BYTES_MAX_DEFAULT);
        view.set_leader("fees", 9, NodeId::new(2));
        view.set_leader("other", 0, NodeId::new(2));
        assert_eq!(view.topic("fees").unwrap(), topic);
    }

    #[test]
    fn an_alias_is_written_to_its_last_topic_and_follows_only_newer_metadata() {
        let with_alias = |version, topics: &[&str]| {
            let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
            let aliases = vec![v1::Alias { name: "all".to_owned(), topics }];
            v1::MetadataResponse { version, aliases, ..response("c", &[Some(1)]) }
        };
        let view = ClusterView::new(vec![]);
        view.merge(&with_alias(8, &["old", "fees"]), "b:1").unwrap();
        view.merge(&with_alias(7, &["old"]), "b:1").unwrap();
        assert_eq!(&*view.written_topic("all").unwrap().name, "fees");
        assert!(view.topic("all").is_none());
        for (code, is_kept) in
            [(ErrorCode::ControllerUnavailable, true), (ErrorCode::UnknownTopic, false)]
        {
            let mut failed = v1::MetadataResponse { version: 9, ..response("c", &[]) };
            failed.topics[0].name = "all".to_owned();
            failed.topics[0].error =
                Some(v1::Error { name: code.name().to_owned(), ..Default::default() });
            view.merge(&failed, "b:1").unwrap();
            assert_eq!(view.alias("all").is_some(), is_kept, "{code:?}");
        }
    }

    #[test]
    fn stale_metadata_removes_no_partitions() {
        let view = ClusterView::new(vec![]);
        view.merge(&response("c", &[Some(1), Some(2), Some(1)]), "b:1").unwrap();
        view.merge(&response("c", &[Some(2)]), "b:1").unwrap();
        let two = Some(NodeId::new(2));
        assert_eq!(view.topic("fees").unwrap().leaders, [two, two, Some(NodeId::new(1))]);
        let mut again = response("c", &[Some(1)]);
        again.topics[0].topic_id = vec![8; 16].into();
        view.merge(&again, "b:1").unwrap();
        assert_eq!(
            view.topic("fees").unwrap().partitions(),
            1,
            "a new topic with the same name replaces the old one"
        );
    }

    #[test]
    fn nodes_rotate_and_the_bootstrap_address_is_kept() {
        let view = ClusterView::new(vec!["b:1".to_owned(), "n2:1".to_owned()]);
        assert_eq!(view.addresses(), ["b:1", "n2:1"]);
        view.merge(&response("c", &[]), "b:1").unwrap();
        let first: Vec<String> = (0..2).map(|_| view.addresses()[0].clone()).collect();
        assert!(first.contains(&"n1:1".to_owned()) && first.contains(&"n2:1".to_owned()));
        assert_eq!(view.addresses().len(), 3);
    }

    /// The addresses of all nodes may have changed, and then only the bootstrap address reaches the
    /// cluster.
    #[test]
    fn unresponsive_addresses_are_tried_last() {
        let view = ClusterView::new(vec!["b:1".to_owned()]);
        view.merge(&response("c", &[]), "b:1").unwrap();
        view.mark_unresponsive("n1:1");
        view.mark_unresponsive("n2:1");
        assert_eq!(view.addresses()[0], "b:1");
        view.mark_responsive("n2:1");
        assert_eq!(view.addresses()[0], "n2:1");
        assert_eq!(view.addresses()[2], "n1:1");
    }

    #[tokio::test(start_paused = true)]
    async fn an_unresponsive_address_rejoins_the_rotation_after_a_while() {
        let view = ClusterView::new(vec!["b:1".to_owned(), "b:2".to_owned()]);
        view.mark_unresponsive("b:1");
        assert_eq!(view.addresses(), ["b:2", "b:1"]);
        tokio::time::advance(UNRESPONSIVE_BACKOFF).await;
        assert_eq!(view.addresses(), ["b:1", "b:2"]);
    }

    #[test]
    fn an_unreachable_node_is_tried_last_unless_the_reporting_node_is_partitioned() {
        let heard = |alive: [bool; 3]| v1::MetadataResponse {
            nodes: (1..)
                .zip(alive)
                .map(|(id, is_alive)| v1::Node {
                    node_id: id,
                    address: format!("n{id}:1"),
                    is_alive,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        };
        let view = ClusterView::new(vec![]);
        view.merge(&heard([false, true, true]), "b:1").unwrap();
        assert!((0..3).all(|_| view.addresses()[2] == "n1:1"));
        assert!((0..3).all(|_| view.next_node() != Some(NodeId::new(1))));
        assert_eq!(view.load().live_nodes().count(), 2);
        view.merge(&heard([false, false, true]), "b:1").unwrap();
        let first: BTreeSet<String> = (0..3).map(|_| view.addresses()[0].clone()).collect();
        assert_eq!(first.len(), 3, "each node comes first once");
        assert_eq!(view.load().live_nodes().count(), 3);
    }

    #[test]
    fn another_cluster_is_refused() {
        let view = ClusterView::new(vec![]);
        view.merge(&response("c", &[]), "b:1").unwrap();
        let refused = view.merge(&response("d", &[]), "x:1").unwrap_err().to_string();
        assert_eq!(refused, "x:1 belongs to cluster d, this client is connected to c");
    }

    #[tokio::test(start_paused = true)]
    async fn an_older_version_from_the_controller_means_a_restore_and_replaces_the_view() {
        let view = ClusterView::new(vec![]);
        let of = |version, leaders: &[Option<u64>]| v1::MetadataResponse {
            version,
            controller_node: Some(1),
            ..response("c", leaders)
        };
        let partitions_after = |response, from| {
            view.merge(&response, from).unwrap();
            view.topic("fees").unwrap().partitions()
        };
        assert_eq!(partitions_after(of(8, &[Some(2), Some(2)]), "n2:1"), 2);
        assert_eq!(partitions_after(of(7, &[Some(1)]), "n1:1"), 2, "it was overtaken");
        tokio::time::advance(REORDERING_WINDOW).await;
        assert_eq!(partitions_after(of(7, &[Some(1)]), "n2:1"), 2, "node 2 lags");
        assert_eq!(partitions_after(of(7, &[Some(1)]), "n1:1"), 1);
    }

    #[test]
    fn a_node_that_lags_behind_changes_nothing() {
        let view = ClusterView::new(vec![]);
        view.merge(&v1::MetadataResponse { version: 8, ..response("c", &[Some(2)]) }, "b:1")
            .unwrap();
        view.merge(&v1::MetadataResponse { version: 7, ..response("c", &[Some(1)]) }, "b:1")
            .unwrap();
        assert_eq!(view.topic("fees").unwrap().leader(0), Some(NodeId::new(2)));
        let mut unknown = v1::MetadataResponse { version: 8, ..response("c", &[]) };
        unknown.topics[0].error = Some(v1::Error::default());
        view.merge(&unknown, "b:1").unwrap();
        assert!(view.topic("fees").is_some());
        view.forget_topic("fees");
        assert!(view.topic("fees").is_none());
    }
}
