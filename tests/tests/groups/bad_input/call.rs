//! Individual group calls, each sent to the group's coordinator.

use quipu_proto::v1;
use quipu_proto::v1::groups_client::GroupsClient;
use tonic::transport::Channel;

use crate::groups::bad_input::bench::Bench;
use crate::groups::bad_input::refusal::{Answer, Reply, settle};
use crate::groups::bad_input::seat::Seat;

/// The server-side timeout, which is shorter than the timeout of a case.
const TIMEOUT_MS: u32 = 30_000;

/// Joins a group.
pub(crate) async fn join(bench: &Bench, request: v1::JoinRequest) -> Reply<Seat> {
    bench.ask(async |channel| Seat::take(channel, request.clone()).await).await
}

/// Builds a commit request, with or without a member.
pub(crate) fn committing(
    group: &str,
    member: Option<(&str, u64)>,
    offsets: Vec<v1::CommitOffset>,
) -> v1::CommitOffsetsRequest {
    let (member_id, epoch) = member.unwrap_or_default();
    let (group, member_id) = (group.to_owned(), member_id.to_owned());
    v1::CommitOffsetsRequest {
        group,
        member_id,
        epoch,
        offsets,
        timeout_ms: TIMEOUT_MS,
        sequence: 0,
    }
}

/// Commits and returns a separate result for each offset.
pub(crate) async fn commit_each(
    bench: &Bench,
    request: v1::CommitOffsetsRequest,
) -> Reply<Vec<Reply<v1::CommitResult>>> {
    let call = async |channel: Channel| {
        settle(GroupsClient::new(channel).commit_offsets(request.clone()).await)
    };
    let answer = bench.ask(call).await?;
    Ok(answer.results.into_iter().map(Answer::reply).collect())
}

/// Commits and fails with the first offset that is rejected.
pub(crate) async fn commit(bench: &Bench, request: v1::CommitOffsetsRequest) -> Reply<()> {
    commit_each(bench, request).await?.into_iter().try_for_each(|result| result.map(drop))
}

/// Reads committed offsets.
pub(crate) async fn fetch(
    bench: &Bench,
    group: &str,
    partitions: Vec<v1::TopicPartitions>,
) -> Reply<v1::FetchOffsetsResponse> {
    let group = group.to_owned();
    let request = v1::FetchOffsetsRequest { group, partitions, timeout_ms: TIMEOUT_MS };
    let call = async |channel: Channel| {
        settle(GroupsClient::new(channel).fetch_offsets(request.clone()).await)
    };
    bench.ask(call).await
}

/// Describes a group.
pub(crate) async fn describe(bench: &Bench, group: &str) -> Reply<v1::DescribeGroupResponse> {
    let request = v1::DescribeGroupRequest { group: group.to_owned(), timeout_ms: TIMEOUT_MS };
    let call = async |channel: Channel| {
        settle(GroupsClient::new(channel).describe_group(request.clone()).await)
    };
    bench.ask(call).await
}

/// Resets committed offsets manually.
pub(crate) async fn reset(
    bench: &Bench,
    group: &str,
    offsets: Vec<v1::CommitOffset>,
    fence: bool,
) -> Reply<v1::ResetOffsetsResponse> {
    let group = group.to_owned();
    let request = v1::ResetOffsetsRequest { group, offsets, fence, timeout_ms: TIMEOUT_MS };
    let call = async |channel: Channel| {
        settle(GroupsClient::new(channel).reset_offsets(request.clone()).await)
    };
    bench.ask(call).await
}

/// Deletes a group.
pub(crate) async fn delete(bench: &Bench, group: &str) -> Reply<v1::DeleteGroupResponse> {
    let request = v1::DeleteGroupRequest { group: group.to_owned(), timeout_ms: TIMEOUT_MS };
    let call = async |channel: Channel| {
        settle(GroupsClient::new(channel).delete_group(request.clone()).await)
    };
    bench.ask(call).await
}
