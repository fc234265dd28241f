//! Individual group calls, each sent to the group's coordinator.

use anyhow::{Context, Result, ensure};
use quipu_proto::v1;
use quipu_proto::v1::groups_client::GroupsClient;
use tonic::transport::Channel;

use crate::api::bad_input::refusal::{Answer, Reply, settle};
use crate::groups::bad_input::bench::Bench;
use crate::groups::bad_input::raw_member::RawMember;

/// The server-side timeout, which is shorter than the timeout of a case.
const TIMEOUT_MS: u32 = 30_000;

/// Calls a unary method of the service `Groups`.
macro_rules! call {
    ($bench:ident, $method:ident, $request:ident) => {
        $bench
            .ask(async |it: Channel| settle(GroupsClient::new(it).$method($request.clone()).await))
    };
}

/// Joins a group.
pub(crate) async fn join(bench: &Bench, request: v1::JoinRequest) -> Reply<RawMember> {
    bench.ask(async |channel| RawMember::take(channel, request.clone()).await).await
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
        only_forward: false,
    }
}

/// Commits and returns a separate result for each offset.
pub(crate) async fn commit_each(
    bench: &Bench,
    request: v1::CommitOffsetsRequest,
) -> Reply<Vec<Reply<v1::CommitResult>>> {
    let answer = call!(bench, commit_offsets, request).await?;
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
    call!(bench, fetch_offsets, request).await
}

/// Checks a group's committed offsets, each with its partition.
pub(crate) async fn stores(bench: &Bench, group: &str, offsets: &[(u32, u64)]) -> Result<()> {
    let stored = fetch(bench, group, Vec::new()).await.context("fetch")?.offsets;
    let stored: Vec<_> = stored.iter().map(|at| (at.partition, at.offset)).collect();
    ensure!(stored == offsets, "stored {stored:?}, not {offsets:?}");
    Ok(())
}

/// Describes a group.
pub(crate) async fn describe(bench: &Bench, group: &str) -> Reply<v1::DescribeGroupResponse> {
    let request = v1::DescribeGroupRequest { group: group.to_owned(), timeout_ms: TIMEOUT_MS };
    call!(bench, describe_group, request).await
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
    call!(bench, reset_offsets, request).await
}

/// Deletes a group.
pub(crate) async fn delete(bench: &Bench, group: &str) -> Reply<v1::DeleteGroupResponse> {
    let request = v1::DeleteGroupRequest { group: group.to_owned(), timeout_ms: TIMEOUT_MS };
    call!(bench, delete_group, request).await
}
