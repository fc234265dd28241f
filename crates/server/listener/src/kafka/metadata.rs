//! Metadata: the nodes and the leaders of partitions. It also creates topics on first use.

use std::collections::{BTreeSet, HashMap, HashSet};

use futures::future::join_all;
use quipu_broker::AdminError;
use quipu_broker::caller::Guarded;
use quipu_broker::cluster::{
    ClusterMetadata, NodeView, PartitionView, TopicFilter, TopicMissing, TopicView,
};
use quipu_broker::topics::{CreateTopic, LookupError, YieldBudget};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    ApiVersionsRequest, MetadataRequest, MetadataRequestTopic, MetadataResponse,
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use quipu_types::{ErrorCode, NodeId, ShardId, TopicId};

use super::call::{Call, NO_LEADER_EPOCH, NO_NODE, broker_id};
use super::closed::Closed;

/// The software name of the Java client.
pub(super) const JAVA: &str = "apache-kafka-java";
/// Maximum number of topics that one request creates. The client retries for the others.
pub(super) const CREATED_TOPICS_MAX: usize = 100;
/// How long a request waits for the topics that it creates. The client retries after that.
const CREATE_TIMEOUT_MS: i32 = 1_000;

/// The workarounds that the client of a connection needs.
#[derive(Clone, Copy)]
pub(super) struct Workarounds {
    /// Whether absent nodes are listed at this node's address; see [`needs_stand_ins`].
    pub(super) needs_stand_ins: bool,
    pub(super) is_librdkafka: bool,
}

/// Which nodes a response lists.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum NodeSelection {
    Live,
    All,
}

/// A replica is in sync if its node is live and it does not lag.
struct ReplicaHealth {
    live_nodes: Vec<NodeId>,
    lagging: BTreeSet<(ShardId, NodeId)>,
}

/// Handles a request. A topic that is listed more than once is described once. Also returns the
/// reason to close the connection after the response. It waits briefly for elections.
pub(super) async fn handle(
    call: &Call<'_>,
    request: MetadataRequest,
    Workarounds { needs_stand_ins, is_librdkafka }: Workarounds,
) -> Result<(MetadataResponse, Option<Closed>), Closed> {
    let may_create = request.allow_auto_topic_creation;
    // The admin client takes the addresses of nodes only from responses without topics.
    let needs_stand_ins = needs_stand_ins && request.topics.as_ref().is_some_and(Vec::is_empty);
    // From 2.10 on, librdkafka waits forever if a group's coordinator is omitted while it sends the
    // offsets of a transaction, so it gets all nodes. Before it sends a request to every listed
    // node, it requests metadata without naming topics, and then gets only the live nodes.
    let names_topics = request.topics.as_ref().is_some_and(|topics| !topics.is_empty());
    let selection =
        if is_librdkafka && names_topics { NodeSelection::All } else { NodeSelection::Live };

    let filter = parse_filter(request.topics, call.version);
    let mut metadata = look_up(call, &filter).await?;
    let creations = if may_create {
        create_missing_topics(call, &metadata.topics).await
    } else {
        HashMap::new()
    };
    if !creations.is_empty() {
        metadata = look_up(call, &filter).await?;
    }
    call.caller.broker().wait_for_leaders(&mut metadata).await;

    let live_nodes: Vec<NodeId> =
        metadata.nodes.iter().filter(|node| node.is_alive).map(|node| node.node).collect();
    let health = ReplicaHealth { live_nodes, lagging: call.caller.broker().lagging_replicas() };
    let mut brokers = list_brokers(call, &metadata, selection);
    let controller_id = controller_id(call, &metadata, &brokers);
    if needs_stand_ins {
        add_stand_ins(call, &mut brokers);
    }
    let closing = if call.caller.broker().is_isolated() { Some(Closed::Isolated) } else { None };

    let mut yield_budget = YieldBudget::default();
    let mut topics = Vec::with_capacity(metadata.topics.len());
    for lookup in metadata.topics {
        yield_budget.consume(lookup.as_ref().map_or(1, |topic| topic.partitions.len())).await;
        topics.push(match lookup {
            Ok(view) => encode_topic(call, &view, &health),
            Err(TopicMissing::Name { name, error }) => {
                let error_code = if let Some(Err(creation_error)) = creations.get(&name) {
                    call.record_error(creation_error)
                } else if may_create && is_to_be_created(call, &error) {
                    // The client retries after this code, until the topic exists.
                    call.record_code(ErrorCode::LeaderUnknown)
                } else {
                    call.record_error(&error)
                };
                MetadataResponseTopic { error_code, name: Some(name), ..Default::default() }
            }
            Err(TopicMissing::Id { topic, error }) => MetadataResponseTopic {
                error_code: call.record_error(&error),
                topic_id: topic.get(),
                ..Default::default()
            },
        });
    }

    let cluster_id = Some(metadata.cluster.to_string());
    let response =
        MetadataResponse { brokers, cluster_id, controller_id, topics, ..Default::default() };
    Ok((response, closing))
}

/// Closes the connection if the credential has ended, because a response has no field for that.
async fn look_up(call: &Call<'_>, filter: &TopicFilter) -> Result<ClusterMetadata, Closed> {
    let lookup = call.caller.cluster_metadata(filter, call.default_deadline()).await;
    lookup.map_err(|_| Closed::CredentialEnded)
}

/// The nodes to list.
///
/// A node that is down is omitted, as in Kafka, because tools send some requests to every listed
/// node. Clients forget an omitted node, so an isolated node lists all of them.
pub(super) fn list_brokers(
    call: &Call<'_>,
    metadata: &ClusterMetadata,
    selection: NodeSelection,
) -> Vec<MetadataResponseBroker> {
    let lists_all = selection == NodeSelection::All || call.caller.broker().is_isolated();
    metadata
        .nodes
        .iter()
        .filter(|node| node.is_alive || lists_all)
        .filter_map(|node| encode_broker(call, node))
        .collect()
}

/// The node to which clients send administrative requests. Every node accepts them, so this node
/// takes the place of a controller that is not among `brokers`.
pub(super) fn controller_id(
    call: &Call<'_>,
    metadata: &ClusterMetadata,
    brokers: &[MetadataResponseBroker],
) -> i32 {
    if let Some(controller) = metadata.controller.map(broker_id)
        && brokers.iter().any(|broker| broker.node_id == controller)
    {
        return controller;
    }
    broker_id(call.caller.node())
}

/// Whether a client is Java's admin client in a version that caches leaders. Only the client id
/// tells it from a producer or a consumer. The default client id contains `admin`, as do the ids
/// that Kafka Streams and Kafka Connect give their admin clients.
pub(super) fn needs_stand_ins(client_id: &str, software: &ApiVersionsRequest) -> bool {
    let major = software.client_software_version.split('.').next().and_then(|it| it.parse().ok());
    software.client_software_name == JAVA
        && major.is_some_and(|major: u32| major >= 4)
        && client_id.to_ascii_lowercase().contains("admin")
}

/// Whether a client is librdkafka, or one of the libraries around it.
pub(super) fn is_librdkafka(software: &ApiVersionsRequest) -> bool {
    let name = &software.client_software_name;
    name.contains("rdkafka") || name.starts_with("confluent-kafka")
}

/// Lists the absent nodes at this node's address.
fn add_stand_ins(call: &Call<'_>, brokers: &mut Vec<MetadataResponseBroker>) {
    let own_address = &call.config.advertised;
    for node_id in call.caller.broker().stand_in().into_iter().map(broker_id) {
        if brokers.iter().all(|broker| broker.node_id != node_id) {
            let host = own_address.host.clone();
            let port = i32::from(own_address.port);
            brokers.push(MetadataResponseBroker { node_id, host, port, rack: None });
        }
    }
}

fn parse_filter(topics: Option<Vec<MetadataRequestTopic>>, version: i16) -> TopicFilter {
    // Version 0 has no null, so an empty list requests all topics.
    let Some(topics) = topics.filter(|topics| version > 0 || !topics.is_empty()) else {
        return TopicFilter { is_all: true, ..TopicFilter::default() };
    };

    let mut filter = TopicFilter::default();
    let mut seen_names = HashSet::new();
    let mut seen_ids = HashSet::new();
    for MetadataRequestTopic { topic_id, name } in &topics {
        // An id takes precedence, because the Java client sends an empty name together with it.
        if topic_id.is_nil()
            && let Some(name) = name
        {
            let is_first = seen_names.insert(name);
            if is_first {
                filter.names.push(name.clone());
            }
        } else {
            let is_first = seen_ids.insert(topic_id);
            if is_first {
                filter.ids.push(TopicId::new(*topic_id));
            }
        }
    }
    filter
}

/// Whether a topic whose lookup has failed is created on first use. Consumers send the same request
/// as producers, so only their permissions distinguish them.
fn is_to_be_created(call: &Call<'_>, error: &LookupError) -> bool {
    let LookupError::Unknown { name, auto_create } = error else { return false };
    match *auto_create {
        Some(policy_creates) => policy_creates && call.caller.may_publish(name.as_str()),
        None => call.config.creates_topics,
    }
}

/// Creates topics on first use. Returns the result for each name.
async fn create_missing_topics(
    call: &Call<'_>,
    topics: &[Result<TopicView, TopicMissing>],
) -> HashMap<String, Result<(), Guarded<AdminError>>> {
    let deadline = call.deadline(CREATE_TIMEOUT_MS);
    let mut creations = Vec::new();
    for topic in topics {
        if let Err(TopicMissing::Name { name, error }) = topic
            && creations.len() < CREATED_TOPICS_MAX
            && is_to_be_created(call, error)
        {
            let policy = call.caller.broker().creation_policy(name);
            let partitions = policy.partitions.unwrap_or(call.config.default_partitions);
            let topic = CreateTopic { name: name.clone(), partitions, ..CreateTopic::default() };
            creations.push(async move {
                let result = call.caller.create_topic(&topic, deadline).await;
                (topic.name, result.map(drop))
            });
        }
    }
    join_all(creations).await.into_iter().collect()
}

fn encode_broker(call: &Call<'_>, node: &NodeView) -> Option<MetadataResponseBroker> {
    let address = call.address_of(node.node)?;
    Some(MetadataResponseBroker {
        node_id: broker_id(node.node),
        host: address.host.clone(),
        port: i32::from(address.port),
        rack: if node.rack.is_empty() { None } else { Some(node.rack.clone()) },
    })
}

fn encode_topic(
    call: &Call<'_>,
    view: &TopicView,
    health: &ReplicaHealth,
) -> MetadataResponseTopic {
    let leader_epoch =
        view.topic.lineage.as_ref().map_or(NO_LEADER_EPOCH, |lineage| lineage.epoch().get());
    let partitions = (0..)
        .zip(&view.partitions)
        .map(|(index, partition)| encode_partition(call, index, partition, leader_epoch, health))
        .collect();

    MetadataResponseTopic {
        name: Some(view.topic.name.to_string()),
        topic_id: view.topic.id.get(),
        is_internal: view.topic.name.is_internal(),
        partitions,
        ..Default::default()
    }
}

fn encode_partition(
    call: &Call<'_>,
    partition_index: i32,
    partition: &PartitionView,
    leader_epoch: i32,
    health: &ReplicaHealth,
) -> MetadataResponsePartition {
    let mut isr_nodes = Vec::new();
    let mut offline_replicas = Vec::new();
    for &node in &partition.replicas {
        if !health.live_nodes.contains(&node) {
            offline_replicas.push(broker_id(node));
        } else if !health.lagging.contains(&(partition.shard, node)) {
            isr_nodes.push(broker_id(node));
        }
    }

    // A client cannot use a leader that has no address on this listener.
    let leader = partition.leader.filter(|leader| call.address_of(*leader).is_some());
    MetadataResponsePartition {
        error_code: match leader {
            Some(_) => KafkaError::None,
            None => call.record_code(ErrorCode::LeaderUnknown),
        },
        partition_index,
        leader_id: leader.map_or(NO_NODE, broker_id),
        leader_epoch,
        replica_nodes: partition.replicas.iter().copied().map(broker_id).collect(),
        isr_nodes,
        offline_replicas,
    }
}
