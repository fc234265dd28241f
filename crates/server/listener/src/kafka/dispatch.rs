//! Passes each request to its handler, and records its metrics and its span.

use std::iter;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use quipu_broker::fetch::{FetchPermit, FetchQuota};
use quipu_broker::{Caller, metrics};
use quipu_groups::transactions::ConnectionId;
use quipu_kafka_wire::api::ApiVersionsRequest;
use quipu_kafka_wire::{ApiKey, Frame, Request, RequestHeader, Response};
use quipu_types::{ErrorCode, limits};
use tokio::sync::watch;

use super::call::Call;
use super::client_profile::ClientProfile;
use super::closed::Closed;
use super::env::KafkaEnv;
use super::log::ClientLog;
use super::login::Login;
use super::produce::{Rejections, Submitted};
use super::{
    acls, alter_configs, api_versions, cluster, create_partitions, delete_records,
    describe_configs, epochs, fetch, groups, init_producer, list_offsets, log_dirs, metadata,
    placement, produce, quotas, topics, transactions,
};
use crate::spans::CompletedRequest;

/// The state that the requests of one connection share.
pub(super) struct Session<'a> {
    env: &'a KafkaEnv,
    log: &'a ClientLog,
    peer: SocketAddr,
    id: ConnectionId,
    pub(super) login: Login<'a>,
    /// Created by the first Fetch request.
    fetch_quota: Option<FetchQuota>,
    client: ClientProfile,
    /// Why the connection closes after the latest response.
    closing: Option<Closed>,
    /// Set for a client to which Metadata lists absent nodes at this node's address. The watch
    /// changes when an absent node returns. The connection then closes, so that the client requests
    /// metadata again.
    pub(super) stand_ins_ended: Option<watch::Receiver<()>>,
}

/// The result of handling a request.
pub(super) enum Reply {
    /// The response, and a permit that must be held until it has been written.
    Ready(Frame, FetchPermit),
    Produce(Box<PendingProduce>),
}

impl Reply {
    /// A response that holds no memory for fetches.
    pub(super) fn without_permit(frame: Frame) -> Self {
        Self::Ready(frame, FetchPermit::default())
    }
}

/// A Produce request whose batches are in their shards' queues.
pub(super) struct PendingProduce {
    header: RequestHeader,
    caller: Caller,
    peer: SocketAddr,
    started_at: Duration,
    first_error: Option<ErrorCode>,
    submitted: Submitted,
}

/// What a handler returns: its response, or a Produce request that awaits its acknowledgements.
enum Routed {
    Response(Response),
    Submitted(Submitted),
}

impl PendingProduce {
    /// Waits for the acknowledgements. Returns the response, if the request has one.
    pub(super) async fn finish(
        self: Box<Self>,
        env: &KafkaEnv,
        rejections: &mut Rejections,
    ) -> Result<Option<Frame>, Closed> {
        let Self { header, caller, peer, started_at, first_error, submitted } = *self;
        let call = Call::new(&caller, &env.config, &header, peer);
        let result = submitted.finish(&call, rejections).await;
        record_request(env, header.api, first_error.or_else(|| call.first_error()), started_at);

        let Some(body) = result? else { return Ok(None) };
        let response = quotas::with_throttle_time(&caller, header.api, body.into());
        Ok(Some(response.encode(&header)))
    }
}

/// Records the metrics and the span of a completed request.
fn record_request(env: &KafkaEnv, api: ApiKey, code: Option<ErrorCode>, started_at: Duration) {
    let broker = env.gate.broker();
    let api = api.label();
    let duration = broker.clock().monotonic().saturating_sub(started_at);
    metrics::request(api, code, duration);
    env.spans.add(broker, CompletedRequest::untraced(api, code, duration), iter::empty());
}

impl<'a> Session<'a> {
    pub(super) fn new(
        env: &'a KafkaEnv,
        log: &'a ClientLog,
        peer: SocketAddr,
        tls: Option<Arc<quipu_tls::Session>>,
    ) -> Self {
        let login = Login::new(&env.gate, peer.ip(), tls);
        Self {
            env,
            log,
            peer,
            id: ConnectionId::unique(),
            login,
            fetch_quota: None,
            client: ClientProfile::default(),
            closing: None,
            stand_ins_ended: None,
        }
    }

    pub(super) const fn env(&self) -> &'a KafkaEnv {
        self.env
    }

    /// Fails if the previous response was the last one of this connection.
    pub(super) fn check_open(&mut self) -> Result<(), Closed> {
        match self.closing.take() {
            Some(reason) => Err(reason),
            None => Ok(()),
        }
    }

    /// Handles a request. A panic closes only this connection.
    pub(super) async fn handle(
        &mut self,
        header: RequestHeader,
        request: Request,
    ) -> Result<Reply, Closed> {
        let env = self.env;
        let peer = self.peer;
        let caller = self.login.caller().clone();
        let started_at = caller.clock().monotonic();

        // Clients send Produce and Fetch to the address in their metadata, which proves that the
        // advertised address works. Other requests may arrive through a bootstrap address.
        if matches!(header.api, ApiKey::Produce | ApiKey::Fetch) {
            env.gate.broker().advertised().confirm(env.config.listener, |_| true);
        }

        let call = Call::new(&caller, &env.config, &header, peer);
        let mut permit = FetchPermit::default();
        let routing = AssertUnwindSafe(self.route(&call, request, &mut permit)).catch_unwind();
        let routed = match routing.await {
            Ok(routed) => routed,
            Err(_panic) => {
                metrics::panicked(header.api.label());
                call.record_code(ErrorCode::Internal);
                Err(Closed::Panicked(header.api))
            }
        };
        let first_error = call.first_error();
        drop(call);

        let response = match routed {
            Ok(Routed::Submitted(submitted)) => {
                let pending =
                    PendingProduce { header, caller, peer, started_at, first_error, submitted };
                return Ok(Reply::Produce(Box::new(pending)));
            }
            Ok(Routed::Response(response)) => Ok(response),
            Err(closed) => Err(closed),
        };

        record_request(env, header.api, first_error, started_at);
        let response = quotas::with_throttle_time(&caller, header.api, response?);
        Ok(Reply::Ready(response.encode(&header), permit))
    }

    /// Notes which workarounds the client's library needs.
    fn identify_client(&mut self, call: &Call<'_>, request: &ApiVersionsRequest) {
        self.log.log_software(call.peer, request);
        self.client = ClientProfile::of(request, call.version);
        self.stand_ins_ended = if metadata::needs_stand_ins(call.client_id, request) {
            Some(call.caller.broker().stand_ins_ended())
        } else {
            None
        };
    }

    /// Calls the handler of a request. A Fetch stores the memory of its response in `permit`.
    async fn route(
        &mut self,
        call: &Call<'_>,
        request: Request,
        permit: &mut FetchPermit,
    ) -> Result<Routed, Closed> {
        check_entries(call, &request)?;
        Ok(Routed::Response(match request {
            Request::Produce(request) => {
                return Ok(Routed::Submitted(produce::submit(call, request).await));
            }
            Request::SaslHandshake(request) => {
                let (response, closing) = self.login.handshake(call.version, &request.mechanism);
                self.closing = closing;
                response.into()
            }
            Request::SaslAuthenticate(request) => {
                let (response, closing) = self.login.authenticate(&request.auth_bytes).await?;
                self.closing = closing;
                response.into()
            }
            Request::Fetch(request) => {
                let quota =
                    self.fetch_quota.get_or_insert_with(|| call.caller.fetch_share(call.peer));
                let (response, fetch_permit) =
                    fetch::handle(call, quota, request, self.client).await;
                *permit = fetch_permit;
                response.into()
            }
            Request::ListOffsets(request) => list_offsets::handle(call, request).await.into(),
            Request::OffsetForLeaderEpoch(request) => epochs::handle(call, request).await.into(),
            Request::Metadata(request) => {
                let workarounds = metadata::Workarounds {
                    needs_stand_ins: self.stand_ins_ended.is_some(),
                    is_librdkafka: self.client.is_librdkafka,
                };
                let (response, closing) = metadata::handle(call, request, workarounds).await?;
                self.closing = closing;
                response.into()
            }
            Request::DescribeCluster(request) => cluster::describe(call, request).await.into(),
            Request::UnregisterBroker(request) => cluster::unregister(call, request).await.into(),
            Request::ApiVersions(request) => {
                self.identify_client(call, &request);
                api_versions::response().into()
            }
            Request::CreateTopics(request) => topics::create(call, request).await.into(),
            Request::DeleteTopics(request) => topics::delete(call, request).await.into(),
            Request::CreatePartitions(request) => {
                create_partitions::handle(call, request).await.into()
            }
            Request::DeleteRecords(request) => delete_records::handle(call, request).await.into(),
            Request::AlterConfigs(request) => alter_configs::replace(call, request).await.into(),
            Request::IncrementalAlterConfigs(request) => {
                alter_configs::change(call, request).await.into()
            }
            Request::InitProducerId(request) => {
                init_producer::handle(call, request, self.id).await.into()
            }
            Request::AddPartitionsToTxn(request) => {
                transactions::add_partitions(call, request, self.id).await.into()
            }
            Request::AddOffsetsToTxn(request) => {
                transactions::add_offsets(call, request, self.id).await.into()
            }
            Request::TxnOffsetCommit(request) => {
                transactions::stage_offsets(call, request, self.id).await.into()
            }
            Request::EndTxn(request) => transactions::end(call, request, self.id).await.into(),
            Request::DescribeTransactions(request) => {
                transactions::describe_transactions(call, request).await.into()
            }
            Request::ListTransactions(request) => {
                transactions::list_transactions(call, request).into()
            }
            Request::DescribeProducers(request) => {
                transactions::describe_producers(call, request).await.into()
            }
            Request::DescribeConfigs(request) => {
                describe_configs::handle(call, request).await.into()
            }
            Request::DescribeLogDirs(request) => log_dirs::handle(call, request).await.into(),
            Request::DescribeAcls(_) => acls::describe(call).await.into(),
            Request::ElectLeaders(request) => placement::elect(call, request).await.into(),
            Request::ListPartitionReassignments(request) => {
                placement::list_moves(call, request).await.into()
            }
            Request::FindCoordinator(request) => {
                groups::find_coordinator(call, request).await.into()
            }
            Request::JoinGroup(request) => groups::join_group(call, request).await.into(),
            Request::SyncGroup(request) => groups::sync_group(call, request).await.into(),
            Request::Heartbeat(request) => groups::heartbeat(call, request).await.into(),
            Request::LeaveGroup(request) => groups::leave_group(call, request).await.into(),
            Request::ConsumerGroupHeartbeat(request) => {
                groups::consumer_group_heartbeat(call, self.id, request).await.into()
            }
            Request::ConsumerGroupDescribe(request) => {
                groups::consumer_group_describe(call, request).await.into()
            }
            Request::OffsetCommit(request) => groups::offset_commit(call, request).await.into(),
            Request::OffsetFetch(request) => groups::offset_fetch(call, request).await.into(),
            Request::DescribeGroups(request) => groups::describe_groups(call, request).await.into(),
            Request::DeleteGroups(request) => groups::delete_groups(call, request).await.into(),
            Request::OffsetDelete(request) => groups::offset_delete(call, request).await.into(),
            Request::ListGroups(request) => groups::list_groups(call, request).into(),
        }))
    }
}

/// Limits the number of entries in a request, as the gRPC port does, if every entry costs a write,
/// a lock or a message. Other lists are bounded only by the size of the frame.
fn check_entries(call: &Call<'_>, request: &Request) -> Result<(), Closed> {
    let actual = match request {
        Request::Produce(request) => produce::count_batches(request),
        Request::CreateTopics(request) => request.topics.len(),
        Request::DeleteTopics(request) => request.topics.len() + request.topic_names.len(),
        Request::CreatePartitions(request) => request.topics.len(),
        Request::DeleteRecords(request) => {
            request.topics.iter().map(|topic| topic.partitions.len().max(1)).sum()
        }
        Request::AlterConfigs(request) => request.resources.len(),
        Request::IncrementalAlterConfigs(request) => request.resources.len(),
        Request::DescribeConfigs(request) => request.resources.len(),
        Request::FindCoordinator(request) => request.coordinator_keys.len(),
        Request::LeaveGroup(request) => request.members.len(),
        Request::OffsetFetch(request) => request.groups.len(),
        Request::DescribeGroups(request) => request.groups.len(),
        Request::ConsumerGroupDescribe(request) => request.group_ids.len(),
        Request::DeleteGroups(request) => request.groups_names.len(),
        Request::DescribeTransactions(request) => request.transactional_ids.len(),
        Request::DescribeProducers(request) => {
            request.topics.iter().map(|topic| topic.partition_indexes.len()).sum()
        }
        Request::ElectLeaders(request) => request
            .topic_partitions
            .iter()
            .flatten()
            .map(|topic| topic.partitions.len().max(1))
            .sum(),
        Request::Fetch(_)
        | Request::DescribeAcls(_)
        | Request::ListPartitionReassignments(_)
        | Request::ListOffsets(_)
        | Request::OffsetForLeaderEpoch(_)
        | Request::Metadata(_)
        | Request::ApiVersions(_)
        | Request::SaslHandshake(_)
        | Request::SaslAuthenticate(_)
        | Request::InitProducerId(_)
        | Request::AddPartitionsToTxn(_)
        | Request::AddOffsetsToTxn(_)
        | Request::TxnOffsetCommit(_)
        | Request::EndTxn(_)
        | Request::ListTransactions(_)
        | Request::DescribeLogDirs(_)
        | Request::DescribeCluster(_)
        | Request::UnregisterBroker(_)
        | Request::JoinGroup(_)
        | Request::SyncGroup(_)
        | Request::Heartbeat(_)
        | Request::ConsumerGroupHeartbeat(_)
        | Request::OffsetCommit(_)
        | Request::OffsetDelete(_)
        | Request::ListGroups(_) => 0,
    };

    let limit = limits::REQUEST_PARTITIONS_MAX;
    if actual <= limit {
        return Ok(());
    }
    call.record_code(ErrorCode::RequestTooLarge);
    Err(Closed::TooManyEntries { api: call.api, actual, limit })
}
