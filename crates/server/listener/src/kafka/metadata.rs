//! Metadata: the nodes and the leaders of partitions. It also creates topics on first use.

use std::collections::{HashMap, HashSet};

use futures::future::join_all;
use quipu_broker::AdminError;
use quipu_broker::caller::Guarded;
use quipu_broker::cluster::{
    ClusterMetadata, NodeView, PartitionView, TopicFilter, TopicMissing, TopicView,
};
use quipu_broker::topics::{CreateTopic, LookupError, YieldBudget};
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    ApiVersionsRequest, DescribeClusterBroker, DescribeClusterResponse, MetadataRequest,
    MetadataRequestTopic, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use quipu_types::{ErrorCode, NodeId, TopicId};

use super::call::{Call, broker_id};
use super::closed::Closed;

/// The software name of the Java client.
pub(super) const JAVA: &str = "apache-kafka-java";
/// Maximum number of topics that one request creates. The client retries for the others.
pub(super) const CREATED_TOPICS_MAX: usize = 100;
/// How long a request waits for the topics that it creates. The client retries after that.
const CREATE_WAIT_MS: i32 = 1_000;

/// The workarounds that the client of a connection needs.
#[derive(Clone, Copy)]
pub(super) struct Workarounds {
    pub(super) needs_stand_ins: bool,
    pub(super) is_librdkafka: bool,
}

/// Handles a request. A topic that is listed more than once is described once. Also returns the
/// reason to close the connection after the response. It waits briefly for elections.
pub(super) async fn handle(
    call: &Call<'_>,
    request: MetadataRequest,
    Workarounds { needs_stand_ins, is_librdkafka }: Workarounds,
) -> (MetadataResponse, Option<Closed>) {
    let may_create = request.allow_auto_topic_creation;
    // The admin client takes the addresses of nodes only from responses without topics.
    let needs_stand_ins = needs_stand_ins && request.topics.as_ref().is_some_and(Vec::is_empty);
    // From 2.10 on, librdkafka waits forever for a group's coordinator that is omitted while it sends
    // the offsets of a transaction. Its requests to every node follow metadata without named topics.
    let lists_absent = is_librdkafka && request.topics.as_ref().is_some_and(|it| !it.is_empty());

    let filter = filter(request.topics, call.version);
    let mut metadata = call.caller.cluster_metadata(&filter, call.deadline(0)).await;
    let created = if may_create { create(call, &metadata.topics).await } else { HashMap::new() };
    if !created.is_empty() {
        metadata = call.caller.cluster_metadata(&filter, call.deadline(0)).await;
    }
    call.caller.broker().wait_for_leaders(&mut metadata).await;

    let alive: Vec<NodeId> =
        metadata.nodes.iter().filter(|node| node.is_alive).map(|node| node.node).collect();
    let (mut brokers, controller_id) = brokers(call, &metadata, lists_absent);
    if needs_stand_ins {
        add_stand_ins(call, &mut brokers);
    }
    let closing = call.caller.broker().is_isolated().then_some(Closed::Isolated);

    let mut budget = YieldBudget::default();
    let mut topics = Vec::with_capacity(metadata.topics.len());
    for found in metadata.topics {
        budget.after(found.as_ref().map_or(1, |topic| topic.partitions.len())).await;
        topics.push(match found {
            Ok(view) => topic(call, &view, &alive),
            Err(TopicMissing::Name { name, error }) => {
                let error_code = match created.get(&name) {
                    Some(Err(error)) => call.fail(error),
                    _ if may_create && is_to_be_created(call, &error) => {
                        call.fail_with(ErrorCode::LeaderUnknown)
                    }
                    _ => call.fail(&error),
                };
                MetadataResponseTopic { error_code, name: Some(name), ..Default::default() }
            }
            Err(TopicMissing::Id { topic, error }) => MetadataResponseTopic {
                error_code: call.fail(&error),
                topic_id: topic.get(),
                ..Default::default()
            },
        });
    }

    let cluster_id = Some(metadata.cluster.to_string());
    (MetadataResponse { brokers, cluster_id, controller_id, topics, ..Default::default() }, closing)
}

/// The nodes to list, and the id of the controller.
///
/// A node that is down is omitted, as in Kafka, because tools send some requests to every listed
/// node. Clients forget an omitted node, so an isolated node lists all of them.
fn brokers(
    call: &Call<'_>,
    metadata: &ClusterMetadata,
    lists_absent: bool,
) -> (Vec<MetadataResponseBroker>, i32) {
    let lists_all = lists_absent || call.caller.broker().is_isolated();
    let listed = metadata.nodes.iter().filter(|it| it.is_alive || lists_all);
    let brokers: Vec<_> = listed.filter_map(|node| broker(call, node)).collect();
    // Clients send administrative requests to the controller, and every node accepts them.
    let controller = metadata.controller.map(broker_id);
    let controller = controller.filter(|id| brokers.iter().any(|broker| broker.node_id == *id));
    (brokers, controller.unwrap_or_else(|| broker_id(call.caller.node())))
}

/// Whether a client is Java's admin client in a version that caches leaders. Only the client id
/// tells it from a producer or a consumer. The default id has `admin` in it, and so have those of
/// Kafka Streams and Kafka Connect.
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
    let own = &call.config.advertised;
    for node_id in call.caller.broker().stand_in().into_iter().map(broker_id) {
        if brokers.iter().all(|broker| broker.node_id != node_id) {
            let host = own.host.clone();
            let port = i32::from(own.port);
            brokers.push(MetadataResponseBroker { node_id, host, port, rack: None });
        }
    }
}

/// Handles DescribeCluster, whose response is that of Metadata without topics.
pub(super) async fn describe_cluster(call: &Call<'_>) -> DescribeClusterResponse {
    let metadata = call.caller.cluster_metadata(&TopicFilter::default(), call.deadline(0)).await;
    let (brokers, controller_id) = brokers(call, &metadata, false);
    let brokers =
        brokers.into_iter().map(|MetadataResponseBroker { node_id, host, port, rack }| {
            DescribeClusterBroker { broker_id: node_id, host, port, rack }
        });
    DescribeClusterResponse {
        cluster_id: metadata.cluster.to_string(),
        controller_id,
        brokers: brokers.collect(),
        ..Default::default()
    }
}

fn filter(topics: Option<Vec<MetadataRequestTopic>>, version: i16) -> TopicFilter {
    // Version 0 has no null, so an empty list requests all topics.
    let Some(topics) = topics.filter(|topics| version > 0 || !topics.is_empty()) else {
        return TopicFilter { is_all: true, ..TopicFilter::default() };
    };

    let mut filter = TopicFilter::default();
    let mut names = HashSet::new();
    let mut ids = HashSet::new();
    for MetadataRequestTopic { topic_id, name } in &topics {
        // The Java client sends an empty name together with an id.
        match name.as_ref().filter(|_| topic_id.is_nil()) {
            Some(name) if names.insert(name) => filter.names.push(name.clone()),
            None if ids.insert(topic_id) => filter.ids.push(TopicId::new(*topic_id)),
            Some(_) | None => {}
        }
    }
    filter
}

/// Whether a topic whose lookup has failed is created on first use. Consumers send the same request
/// as producers, so only their permissions distinguish them.
fn is_to_be_created(call: &Call<'_>, error: &LookupError) -> bool {
    let LookupError::Unknown { name, auto_create } = error else { return false };
    auto_create
        .map_or(call.config.creates_topics, |is_on| is_on && call.caller.may_publish(name.as_str()))
}

/// Creates topics on first use. Returns the result for each name.
async fn create(
    call: &Call<'_>,
    topics: &[Result<TopicView, TopicMissing>],
) -> HashMap<String, Result<(), Guarded<AdminError>>> {
    let deadline = call.deadline(CREATE_WAIT_MS);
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
                let created = call.caller.create_topic(&topic, deadline).await;
                (topic.name, created.map(drop))
            });
        }
    }
    join_all(creations).await.into_iter().collect()
}

fn broker(call: &Call<'_>, node: &NodeView) -> Option<MetadataResponseBroker> {
    let address = call.address_of(node.node)?;
    Some(MetadataResponseBroker {
        node_id: broker_id(node.node),
        host: address.host.clone(),
        port: i32::from(address.port),
        rack: Some(node.rack.clone()).filter(|rack| !rack.is_empty()),
    })
}

fn topic(call: &Call<'_>, view: &TopicView, alive: &[NodeId]) -> MetadataResponseTopic {
    let partition = |(partition_index, partition): (i32, &PartitionView)| {
        let replicas = |is_listed: &dyn Fn(&NodeId) -> bool| {
            partition.replicas.iter().copied().filter(is_listed).map(broker_id).collect()
        };
        let leader = partition.leader.filter(|leader| call.address_of(*leader).is_some());
        MetadataResponsePartition {
            error_code: match leader {
                Some(_) => KafkaError::None,
                None => call.fail_with(ErrorCode::LeaderUnknown),
            },
            partition_index,
            leader_id: leader.map_or(-1, broker_id),
            leader_epoch: view.topic.lineage.as_ref().map_or(-1, |it| it.epoch().get()),
            replica_nodes: replicas(&|_| true),
            isr_nodes: replicas(&|node| alive.contains(node)),
            offline_replicas: replicas(&|node| !alive.contains(node)),
        }
    };

    MetadataResponseTopic {
        name: Some(view.topic.name.to_string()),
        topic_id: view.topic.id.get(),
        is_internal: view.topic.name.is_internal(),
        partitions: (0..).zip(&view.partitions).map(partition).collect(),
        ..Default::default()
    }
}
