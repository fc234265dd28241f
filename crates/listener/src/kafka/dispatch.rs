//! Passes each request to its handler, and records its metrics and its span.

use std::iter;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;

use futures::FutureExt;
use quipu_broker::fetch::{FetchPermit, FetchQuota};
use quipu_broker::{Caller, metrics};
use quipu_kafka_wire::{Frame, Request, RequestHeader, Response};
use quipu_types::{ErrorCode, limits};

use super::call::Call;
use super::closed::Closed;
use super::env::KafkaEnv;
use super::log::ClientLog;
use super::produce::Rejections;
use super::{
    api_versions, describe_configs, fetch, groups, init_producer, list_offsets, log_dirs, metadata,
    produce, topics,
};
use crate::spans::CompletedRequest;

/// The state that the requests of one connection share.
pub(super) struct Session<'a> {
    env: &'a KafkaEnv,
    log: &'a ClientLog,
    peer: SocketAddr,
    /// The Kafka port has no logins, so this is always anonymous.
    caller: Caller,
    /// Created by the first Fetch request.
    fetch_quota: Option<FetchQuota>,
    rejections: Rejections,
}

impl<'a> Session<'a> {
    pub(super) fn new(env: &'a KafkaEnv, log: &'a ClientLog, peer: SocketAddr) -> Self {
        let caller = env.gate.anonymous(Some(peer.ip().to_canonical()));
        Self { env, log, peer, caller, fetch_quota: None, rejections: Rejections::default() }
    }

    /// Handles a request. Returns its response, if it has one, and a permit that must be held until
    /// the response has been written. A panic closes only this connection.
    pub(super) async fn handle(
        &mut self,
        header: &RequestHeader,
        request: Request,
    ) -> Result<Option<(Frame, FetchPermit)>, Closed> {
        let KafkaEnv { gate, spans, config, .. } = self.env;
        let (broker, caller) = (gate.broker(), self.caller.clone());
        let (api, begun) = (header.api.label(), broker.clock().monotonic());
        let call = Call::new(&caller, config, header, self.peer);
        let mut permit = FetchPermit::default();
        let handled = AssertUnwindSafe(self.route(&call, request, &mut permit)).catch_unwind();
        let response = handled.await.unwrap_or_else(|_| {
            metrics::panicked(api);
            call.fail_with(ErrorCode::Internal);
            Err(Closed::Panicked(header.api))
        });
        let (code, took) = (call.first_error(), broker.clock().monotonic().saturating_sub(begun));
        metrics::request(api, code, took);
        let completed = CompletedRequest { api, code, took, traceparent: "", records: None };
        spans.add(broker, completed, iter::empty());
        Ok(response?.map(|response| (response.encode(header), permit)))
    }

    async fn route(
        &mut self,
        call: &Call<'_>,
        request: Request,
        permit: &mut FetchPermit,
    ) -> Result<Option<Response>, Closed> {
        check_entries(call, &request)?;
        Ok(Some(match request {
            Request::Produce(request) => {
                let response = produce::handle(call, &mut self.rejections, request).await?;
                return Ok(response.map(Response::from));
            }
            Request::Fetch(request) => {
                let quota =
                    self.fetch_quota.get_or_insert_with(|| call.caller.fetch_share(call.peer));
                let response;
                (response, *permit) = fetch::handle(call, quota, request).await;
                response.into()
            }
            Request::ListOffsets(request) => list_offsets::handle(call, request).await.into(),
            Request::Metadata(request) => metadata::handle(call, request).await.into(),
            Request::DescribeCluster(_) => metadata::describe_cluster(call).await.into(),
            Request::ApiVersions(request) => {
                self.log.software(call.peer, &request);
                api_versions::response().into()
            }
            Request::CreateTopics(request) => topics::create(call, request).await.into(),
            Request::DeleteTopics(request) => topics::delete(call, request).await.into(),
            Request::InitProducerId(request) => init_producer::handle(call, request).await.into(),
            Request::DescribeConfigs(request) => {
                describe_configs::handle(call, request).await.into()
            }
            Request::DescribeLogDirs(request) => log_dirs::handle(call, request).await.into(),
            Request::FindCoordinator(request) => groups::find_coordinator(call, request).into(),
            Request::JoinGroup(request) => groups::join_group(call, request).await.into(),
            Request::SyncGroup(request) => groups::sync_group(call, request).await.into(),
            Request::Heartbeat(request) => groups::heartbeat(call, request).into(),
            Request::LeaveGroup(request) => groups::leave_group(call, request).into(),
            Request::OffsetCommit(request) => groups::offset_commit(call, request).await.into(),
            Request::OffsetFetch(request) => groups::offset_fetch(call, request).await.into(),
            Request::DescribeGroups(request) => groups::describe_groups(call, request).into(),
            Request::ListGroups(request) => groups::list_groups(call, request).into(),
        }))
    }
}

/// Applies the gRPC port's limit to the lists in which every entry costs a write, a lock or a
/// message. Other lists are bounded only by the size of the frame.
fn check_entries(call: &Call<'_>, request: &Request) -> Result<(), Closed> {
    let actual = match request {
        Request::Produce(request) => {
            request.topic_data.iter().map(|topic| topic.partition_data.len().max(1)).sum()
        }
        Request::CreateTopics(request) => request.topics.len(),
        Request::DeleteTopics(request) => request.topics.len() + request.topic_names.len(),
        Request::DescribeConfigs(request) => request.resources.len(),
        Request::FindCoordinator(request) => request.coordinator_keys.len(),
        Request::LeaveGroup(request) => request.members.len(),
        Request::OffsetFetch(request) => request.groups.len(),
        Request::DescribeGroups(request) => request.groups.len(),
        Request::Fetch(_)
        | Request::ListOffsets(_)
        | Request::Metadata(_)
        | Request::ApiVersions(_)
        | Request::InitProducerId(_)
        | Request::DescribeLogDirs(_)
        | Request::DescribeCluster(_)
        | Request::JoinGroup(_)
        | Request::SyncGroup(_)
        | Request::Heartbeat(_)
        | Request::OffsetCommit(_)
        | Request::ListGroups(_) => 0,
    };
    let limit = limits::REQUEST_PARTITIONS_MAX;
    if actual <= limit {
        return Ok(());
    }
    call.fail_with(ErrorCode::RequestTooLarge);
    Err(Closed::TooManyEntries { api: call.api, actual, limit })
}
