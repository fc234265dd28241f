//! DescribeCluster and UnregisterBroker: the nodes of the cluster.

use quipu_broker::cluster::TopicFilter;
use quipu_kafka_wire::KafkaError;
use quipu_kafka_wire::api::{
    DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse, MetadataResponseBroker,
    UnregisterBrokerRequest, UnregisterBrokerResponse,
};
use quipu_types::ErrorCode;

use super::call::{Call, Failure};
use super::metadata::{NodeSelection, controller_id, list_brokers};

/// Kafka's endpoint types (KIP-919).
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

/// Handles DescribeCluster. The nodes that Metadata omits because they are down count as fenced.
pub(super) async fn describe(
    call: &Call<'_>,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    if request.endpoint_type != BROKERS {
        return reject_endpoint_type(request.endpoint_type);
    }
    let filter = TopicFilter::default();
    let metadata = match call.caller.cluster_metadata(&filter, call.default_deadline()).await {
        Ok(metadata) => metadata,
        Err(error) => {
            let error_code = call.record_error(&error);
            return DescribeClusterResponse { error_code, ..Default::default() };
        }
    };

    let live_brokers = list_brokers(call, &metadata, NodeSelection::Live);
    let mut brokers = Vec::new();
    for broker in list_brokers(call, &metadata, NodeSelection::All) {
        let is_fenced = !live_brokers.contains(&broker);
        if !is_fenced || request.include_fenced_brokers {
            let MetadataResponseBroker { node_id, host, port, rack } = broker;
            brokers.push(DescribeClusterBroker { broker_id: node_id, host, port, rack, is_fenced });
        }
    }
    DescribeClusterResponse {
        cluster_id: metadata.cluster.to_string(),
        controller_id: controller_id(call, &metadata, &live_brokers),
        brokers,
        ..Default::default()
    }
}

fn reject_endpoint_type(endpoint_type: i8) -> DescribeClusterResponse {
    let error_code = if endpoint_type == CONTROLLERS {
        KafkaError::MismatchedEndpointType
    } else {
        KafkaError::UnsupportedEndpointType
    };
    let message = "Quipu has only the endpoints of brokers: use `--bootstrap-server`".to_owned();
    DescribeClusterResponse { error_code, error_message: Some(message), ..Default::default() }
}

/// Rejects UnregisterBroker, because the replicas of a node must move before it is removed.
pub(super) async fn unregister(
    call: &Call<'_>,
    request: UnregisterBrokerRequest,
) -> UnregisterBrokerResponse {
    let advice = format!(
        "a node cannot be removed over the Kafka protocol: use `quipu node decommission {}`",
        request.broker_id
    );
    let Failure { code, message } = match call.caller.require_operate().await {
        Ok(()) => call.reject(ErrorCode::Malformed, advice),
        Err(error) => call.record_failure(&error),
    };
    UnregisterBrokerResponse {
        error_code: code,
        error_message: Some(message),
        ..Default::default()
    }
}
