//! Implementations of the generated service traits. Each method delegates to the module for its
//! request.

use std::future::ready;

use futures::StreamExt;
use futures::stream;
use prost::Message;
use quipu_broker::caller::Usage;
use quipu_connections::Messages;
use quipu_proto::v1;
use quipu_runtime::OnExit;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

use super::call::service;
use super::context::{Context, Shared};
use super::fetch::{FetchAnswer, FetchPipeline};
use super::pipeline::{self, Pipeline};
use super::produce::ProducePipeline;
use super::{
    cluster, error_map, init_producer, list_offsets, metadata, names, nodes, policies, quotas,
    topics,
};
use crate::config::STREAM_ANSWERS_MAX;
use crate::metrics::StreamCount;

/// `quipu.v1.Log`.
#[derive(Debug)]
pub(super) struct LogService(pub(super) Shared);

/// `quipu.v1.Admin`.
#[derive(Debug)]
pub(super) struct AdminService(pub(super) Shared);

/// `quipu.v1.Cluster`.
#[derive(Debug)]
pub(super) struct ClusterService(pub(super) Shared);

/// Runs a stream in its own task, which ends with the stream.
fn start<P: Pipeline>(
    api: &'static str,
    context: &Context,
    pipeline: P,
    requests: Streaming<P::Request>,
    usage: fn(&P::Request) -> Usage,
) -> ReceiverStream<Result<P::Answer, Status>>
where
    P::Request: Message,
{
    let (answers, receiver) = mpsc::channel(STREAM_ANSWERS_MAX);
    let stopping = context.tasks.token();
    let caller = context.caller.clone();
    // When the credential ends, the stream responds to the requests that it has read, and then fails.
    let ended = stream::once(async move { Err(error_map::status(&caller.ended().await)) }).boxed();
    let requests = quotas::throttled(context.clone(), requests, usage);
    let requests = requests.map(Some).chain(stream::iter([None]));
    let requests = stream::select(ended.map(Some), requests).take_while(|it| ready(it.is_some()));
    context.tasks.spawn_graceful(api, OnExit::Log, async move {
        let _count = StreamCount::new(api);
        pipeline::run(pipeline, requests.filter_map(ready), answers, stopping).await;
    });
    ReceiverStream::new(receiver)
}

service! {
    impl v1::log_server::Log for LogService {
        list_offsets(ListOffsetsRequest) -> ListOffsetsResponse = list_offsets::handle;
        init_producer(InitProducerRequest) -> InitProducerResponse = init_producer::handle;
        search(SearchRequest) -> SearchResponse = super::search::handle;
    }

    type ProduceStream = ReceiverStream<Result<v1::ProduceResponse, Status>>;
    type FetchStream = stream::Empty<Result<v1::FetchResponse, Status>>;

    async fn produce(
        &self,
        request: Request<Streaming<v1::ProduceRequest>>,
    ) -> Result<Response<Self::ProduceStream>, Status> {
        let context = self.0.of(&request)?;
        let pipeline = ProducePipeline::new(context.clone());
        let usage = |request: &v1::ProduceRequest| Usage::Publish(request.encoded_len());
        Ok(Response::new(start("produce", &context, pipeline, request.into_inner(), usage)))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<v1::FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let (context, client) = (self.0.of(&request)?, request.remote_addr());
        let share = client.map(|client| context.caller.fetch_share(client)).unwrap_or_default();
        let pipeline = FetchPipeline::new(context.clone(), share);
        let answers = start("fetch", &context, pipeline, request.into_inner(), |_| Usage::Fetch);
        let answers =
            answers.map(|answer| answer.map(|FetchAnswer { response, permit }| (response, permit)));
        let mut response = Response::new(stream::empty());
        response.extensions_mut().insert(Messages::new(answers));
        Ok(response)
    }
}

service! {
    impl v1::admin_server::Admin for AdminService {
        create_topic(CreateTopicRequest) -> CreateTopicResponse = topics::create;
        delete_topic(DeleteTopicRequest) -> DeleteTopicResponse = topics::delete;
        alter_topic(AlterTopicRequest) -> AlterTopicResponse = topics::alter;
        approve_topic(ApproveTopicRequest) -> ApproveTopicResponse = topics::approve;
        add_partitions(AddPartitionsRequest) -> AddPartitionsResponse = topics::add_partitions;
        move_partitions(MovePartitionsRequest) -> MovePartitionsResponse = topics::move_partitions;
        describe_topics(DescribeTopicsRequest) -> DescribeTopicsResponse = topics::describe;
        delete_records(DeleteRecordsRequest) -> DeleteRecordsResponse = topics::delete_records;
        set_policy(SetPolicyRequest) -> SetPolicyResponse = policies::set;
        delete_policy(DeletePolicyRequest) -> DeletePolicyResponse = policies::delete;
        set_alias(SetAliasRequest) -> SetAliasResponse = names::set_alias;
        delete_alias(DeleteAliasRequest) -> DeleteAliasResponse = names::delete_alias;
        set_topic_name_rule(SetTopicNameRuleRequest) -> SetTopicNameRuleResponse = names::set_rule;
        describe_names(DescribeNamesRequest) -> DescribeNamesResponse = names::describe;
        list_policies(ListPoliciesRequest) -> ListPoliciesResponse = policies::list;
    }
}

service! {
    impl v1::cluster_server::Cluster for ClusterService {
        metadata(MetadataRequest) -> MetadataResponse = metadata::handle;
        describe(DescribeClusterRequest) -> DescribeClusterResponse as "describe_cluster"
            = cluster::describe;
        partition_checksum(PartitionChecksumRequest) -> PartitionChecksumResponse
            = cluster::partition_checksum;
        describe_replica(DescribeReplicaRequest) -> DescribeReplicaResponse
            = cluster::describe_replica;
        transfer_leader(TransferLeaderRequest) -> TransferLeaderResponse = cluster::transfer_leader;
        change_node(ChangeNodeRequest) -> ChangeNodeResponse = nodes::change;
        move_replicas(MoveReplicasRequest) -> MoveReplicasResponse = nodes::move_replicas;
        rebalance(RebalanceRequest) -> RebalanceResponse = nodes::rebalance;
        set_log_filter(SetLogFilterRequest) -> SetLogFilterResponse = cluster::set_log_filter;
        finalize_level(FinalizeLevelRequest) -> FinalizeLevelResponse = cluster::finalize_level;
    }
}
