//! Intercepts calls between the network and a node's listener, to record offset commits and to
//! check the positions that the node returns. It also issues producer ids, because those of a
//! node are random, and a run must depend only on its seed.

use bytes::Bytes;
use futures::stream;
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use prost::Message;
use quipu_proto::v1;
use quipu_proto::v1::groups_client::GroupsClient;
use quipu_types::{PartitionId, PartitionIndex, TopicId};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::Service;
use tonic::codegen::http::{HeaderMap, HeaderValue, Request, Response};
use tonic::service::Routes;

use super::checker::CommitResponse;
use super::client_env::ClientEnv;
use crate::l1::census::Event;

/// Size of the prefix of each gRPC message: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// Serves one call.
pub(super) async fn serve(
    env: &ClientEnv,
    mut routes: Routes,
    request: Request<Body>,
) -> Response<Body> {
    let served = match request.uri().path() {
        "/quipu.v1.Log/InitProducer" => {
            let producer_id = env.broker_env.checker().next_producer_id();
            Ok(encode(&v1::InitProducerResponse { producer_id, producer_epoch: 0, error: None }))
        }
        "/quipu.v1.Groups/CommitOffsets" => Box::pin(commit(env, routes, request)).await,
        "/quipu.v1.Groups/FetchOffsets" => Box::pin(fetch_offsets(env, routes, request)).await,
        _ => routes.call(request).await.map_err(|never| match never {}),
    };
    served.unwrap_or_else(Status::into_http)
}

/// Records an offset commit and its response. The metadata of each committed offset is replaced
/// with the commit's number, so that `rules` can recognize the commit in the log.
async fn commit(
    env: &ClientEnv,
    routes: Routes,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let mut request: v1::CommitOffsetsRequest = decode(request).await?;
    let position = |it: &v1::CommitOffset| (partition(&it.topic_id, it.partition), it.offset);
    let positions: Vec<_> = request.offsets.iter().map(position).collect();
    let by = (request.group.as_str(), request.member_id.as_str(), request.epoch);
    let number = env.broker_env.checker().commit(by, positions.clone());
    request.offsets.iter_mut().for_each(|offset| offset.metadata = number.to_string());

    let response = GroupsClient::new(routes).commit_offsets(request).await?.into_inner();
    let (context, mut checker) = (&env.cluster_env.context, env.broker_env.checker());
    if let Some(error) = &response.error {
        context.count(
            Event::CommitRefused,
            format_args!("commit {number} is rejected: {}", error.message),
        );
        if error.effect() == v1::Effect::None {
            context.expect(checker.commit_refused(number));
        }
    }
    for ((id, _), result) in positions.iter().zip(&response.results) {
        let told =
            if result.error.is_none() { CommitResponse::Stored } else { CommitResponse::NotOwner };
        context.expect(checker.commit_responded(number, *id, told));
    }
    Ok(encode(&response))
}

/// Checks that no position is older than a commit that was acknowledged before the request.
async fn fetch_offsets(
    env: &ClientEnv,
    routes: Routes,
    request: Request<Body>,
) -> Result<Response<Body>, Status> {
    let request: v1::FetchOffsetsRequest = decode(request).await?;
    let group = request.group.clone();
    let mut ids = Vec::new();
    for topic in &request.partitions {
        ids.extend(topic.partitions.iter().map(|index| partition(&topic.topic_id, *index)));
    }
    let ids = if ids.is_empty() { env.broker_env.all_partitions() } else { ids };
    let known: Vec<u64> =
        ids.iter().map(|id| env.broker_env.checker().acknowledged_commit(&group, *id)).collect();

    let response = GroupsClient::new(routes).fetch_offsets(request).await?.into_inner();
    if response.error.is_none() {
        env.cluster_env
            .context
            .count(Event::LookedUp, format_args!("positions of {group} are read"));
        for (id, known) in ids.into_iter().zip(known) {
            let found =
                response.offsets.iter().find(|it| partition(&it.topic_id, it.partition) == id);
            let position = found.map_or(0, |stored| stored.offset);
            env.cluster_env
                .context
                .expect(env.broker_env.checker().begins(&group, id, known, position));
        }
    }
    Ok(encode(&response))
}

fn partition(topic: &[u8], index: u32) -> PartitionId {
    PartitionId::new(TopicId::from_slice(topic).expect("a topic id"), PartitionIndex::new(index))
}

async fn decode<M: Message + Default>(request: Request<Body>) -> Result<M, Status> {
    let bytes = request.into_body().collect().await?.to_bytes();
    let message = bytes.get(PREFIX_BYTES..).ok_or_else(|| Status::cancelled("no message"))?;
    Ok(M::decode(message).expect("the client encoded a valid message"))
}

fn encode(message: &impl Message) -> Response<Body> {
    let length = u32::try_from(message.encoded_len()).expect("the value is small").to_be_bytes();
    let data = Bytes::from([&[0], &length[..], &message.encode_to_vec()].concat());
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let frames = [Frame::data(data), Frame::trailers(trailers)].map(Ok::<_, Status>);
    Response::new(Body::new(StreamBody::new(stream::iter(frames))))
}
