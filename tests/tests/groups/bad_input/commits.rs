//! Tests: offsets that cannot be committed.

use anyhow::{Context, Result, anyhow};
use bytes::Bytes;
use quipu_proto::v1;
use quipu_types::ErrorCode::{
    GroupNotEmpty, InvalidCommit, InvalidGroup, Malformed, RequestTooLarge, StaleMemberEpoch,
    UnknownGroup, UnknownMember, UnknownPartition, UnknownTopicId,
};

use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::api::bad_input::refusal::Reply;
use crate::groups::bad_input::bench::{Bench, PARTITIONS};
use crate::groups::bad_input::call::{self, committing, stores};
use crate::groups::bad_input::raw_member::{RawMember, joining};

const GROUP: &str = "bad.commits";
const ALONE: &str = "bad.commits.alone";

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("commit");
    let mut one = call::join(bench, joining(GROUP, "one")).await.context("join")?;
    one.owns(PARTITIONS).await.context("wait for all partitions")?;
    of_members(bench, catalogue, one.epoch).await;
    for (what, offsets, want) in positions(bench) {
        let commit = committing(GROUP, Some(("one", one.epoch)), offsets);
        catalogue.case(format!("{what}, by a member"), want, &call::commit(bench, commit).await);
    }
    catalogue.note("no rejected offset is stored", stores(bench, GROUP, &[]).await);
    of_two(bench, catalogue, &mut one).await?;
    outside(bench, catalogue).await;
    Ok(())
}

/// Varies the committing member and its epoch. The group has one member, which owns all partitions.
async fn of_members(bench: &Bench, catalogue: &mut Catalogue, epoch: u64) {
    let fine = || vec![bench.position(0, 1)];
    let by = |member: &str, epoch: u64| committing(GROUP, Some((member, epoch)), fine());
    let future =
        |given: u64| format!("member one sent epoch {given}, but the group is at epoch {epoch}");
    let unowned = |partition: &str, epoch: u64| {
        format!("-{partition} is not owned by member one in epoch {epoch}: another member may have")
    };
    let own = |offset: v1::CommitOffset| committing(GROUP, Some(("one", epoch)), vec![offset]);
    let gone = v1::CommitOffset { topic_id: nowhere(), ..bench.position(0, 1) };
    let none = "bad.commits.none";
    let no_group = format!("there is no consumer group \"{none}\"");
    let no_members = "has 1 member(s), so nothing was changed: stop them first";
    let long = "m".repeat(301);
    let cases: Vec<(&str, v1::CommitOffsetsRequest, Want)> = vec![
        (
            "an unknown group",
            committing(none, Some(("one", 1)), fine()),
            (UnknownGroup, no_group).into(),
        ),
        (
            "an unknown member",
            by("ghost", 1),
            (UnknownMember, "does not know member ghost: it expired").into(),
        ),
        ("a bad member id", by("a b", 1), (InvalidGroup, "member_id: it has ' ' at byte 1").into()),
        ("a long member id", by(&long, 1), (InvalidGroup, "member_id: it has 301 bytes").into()),
        ("the next epoch", by("one", epoch + 1), (StaleMemberEpoch, future(epoch + 1)).into()),
        (
            "the highest possible epoch",
            by("one", u64::MAX),
            (StaleMemberEpoch, future(u64::MAX)).into(),
        ),
        ("no epoch", by("one", 0), (StaleMemberEpoch, unowned("0", 0)).into()),
        (
            "an index out of range, by a member",
            own(bench.position(4, 1)),
            (StaleMemberEpoch, unowned("4", epoch)).into(),
        ),
        (
            "an unknown topic, by a member",
            own(gone),
            (StaleMemberEpoch, unowned("0", epoch)).into(),
        ),
        (
            "a non-member while there is a member",
            committing(GROUP, None, vec![bench.position(0, 0)]),
            (GroupNotEmpty, no_members).into(),
        ),
    ];
    for (what, commit, want) in cases {
        catalogue.case(what, want, &call::commit(bench, commit).await);
    }
}

/// Offsets that must be rejected regardless of the committer.
fn positions(bench: &Bench) -> Vec<(String, Vec<v1::CommitOffset>, Want)> {
    let mut cases: Vec<(String, Vec<v1::CommitOffset>, Want)> = Vec::new();
    for offset in [1 << 63, u64::MAX] {
        let message = format!("offset {offset} is above 9223372036854775807");
        let offsets = vec![bench.position(0, offset)];
        cases.push((format!("offset {offset}"), offsets, (InvalidCommit, message).into()));
    }
    let message = "metadata has 4097 bytes; at most 4096 are allowed";
    let long = |metadata: String| vec![v1::CommitOffset { metadata, ..bench.position(0, 1) }];
    for (what, metadata) in [("a", "a".repeat(4097)), ("ü", format!("{}a", "ü".repeat(2048)))] {
        let name = format!("4097 bytes of {what:?}");
        cases.push((name, long(metadata), (InvalidCommit, message).into()));
    }
    let twice = vec![bench.position(1, 1), bench.position(0, 1), bench.position(1, 2)];
    let want = Want::from((InvalidCommit, "-1: the partition is listed twice"));
    cases.push(("a partition named twice".to_owned(), twice, want));
    for length in [0, 15, 17] {
        let topic_id = Bytes::from(vec![7; length]);
        let bad = v1::CommitOffset { topic_id, ..bench.position(0, 1) };
        let message = format!("offsets[1].topic_id: a topic id must have 16 bytes, got {length}");
        let name = format!("a topic id of {length} bytes");
        cases.push((name, vec![bench.position(0, 1), bad], (Malformed, message).into()));
    }
    let many = (0..10_001).map(|partition| bench.position(partition, 1)).collect();
    let message = "offsets: 10001 is above the limit of 10000";
    cases.push(("10001 positions".to_owned(), many, (RequestTooLarge, message).into()));
    cases
}

/// The id of a topic that does not exist.
fn nowhere() -> Bytes {
    Bytes::from_static(&[7; 16])
}

/// With two members, neither can commit the other's partitions, and a member that has left cannot
/// commit at all.
async fn of_two(bench: &Bench, catalogue: &mut Catalogue, one: &mut RawMember) -> Result<()> {
    // The first member releases nothing, so the second owns nothing yet.
    let mut two = call::join(bench, joining(GROUP, "two")).await.context("join")?;
    let theirs = committing(GROUP, Some(("two", two.epoch)), vec![bench.position(0, 7)]);
    let message = format!("-0 is not owned by member two in epoch {}", two.epoch);
    let reply = call::commit(bench, theirs.clone()).await;
    catalogue.case("a partition of another member", (StaleMemberEpoch, message), &reply);
    let mixed = vec![bench.position(2, 8), bench.position(9, 8), bench.position(3, 8)];
    let mixed = committing(GROUP, Some(("one", one.epoch)), mixed);
    let results = call::commit_each(bench, mixed)
        .await
        .context("commit owned and unowned partitions together")?;
    let [second, ninth, third] = <[Reply<v1::CommitResult>; 3]>::try_from(results)
        .map_err(|found| anyhow!("{} results for three positions", found.len()))?;
    catalogue.case("an owned partition before an unowned one", Want::Accepted, &second);
    let want = (StaleMemberEpoch, "-9 is not owned by member one in epoch");
    catalogue.case("an unowned partition between owned ones", want, &ninth);
    catalogue.case("an owned partition after an unowned one", Want::Accepted, &third);
    catalogue.note(
        "only the offsets of owned partitions are stored",
        stores(bench, GROUP, &[(2, 8), (3, 8)]).await,
    );
    catalogue.case("the second member leaves", Want::Accepted, &two.leave().await);
    let want = (UnknownMember, "does not know member two: it expired");
    catalogue.case("after the second member left", want, &call::commit(bench, theirs).await);
    let mine = committing(GROUP, Some(("one", one.epoch)), vec![bench.position(0, 9)]);
    catalogue.case("the first member leaves", Want::Accepted, &one.leave().await);
    let want = (UnknownMember, "does not know member one: it expired");
    catalogue.case("after the first member left", want, &call::commit(bench, mine).await);
    let alone = committing(GROUP, None, vec![bench.position(0, 0)]);
    catalogue.case(
        "a non-member after all members left",
        Want::Accepted,
        &call::commit(bench, alone).await,
    );
    let stored = stores(bench, GROUP, &[(0, 0), (2, 8), (3, 8)]).await;
    catalogue.note("the accepted offsets are stored", stored);
    Ok(())
}

/// Commits without a membership. The topic must exist in this case too.
async fn outside(bench: &Bench, catalogue: &mut Catalogue) {
    for (what, offsets, want) in positions(bench) {
        let reply = call::commit(bench, committing(ALONE, None, offsets)).await;
        catalogue.case(format!("{what}, by a non-member"), want, &reply);
    }
    let gone = v1::CommitOffset { topic_id: nowhere(), ..bench.position(0, 1) };
    let message = "there is no topic with id 07070707-0707-0707-0707-070707070707: it was deleted";
    let reply =
        call::commit(bench, committing(ALONE, None, vec![bench.position(0, 1), gone])).await;
    catalogue.case("an unknown topic, by a non-member", (UnknownTopicId, message), &reply);
    for index in [PARTITIONS, u32::MAX] {
        let message = format!("numbered from 0; there is no partition {index}");
        let reply =
            call::commit(bench, committing(ALONE, None, vec![bench.position(index, 1)])).await;
        catalogue.case(
            format!("index {index}, by a non-member"),
            (UnknownPartition, message),
            &reply,
        );
    }
    // The partitions are empty, and the coordinator does not lead all of them.
    for index in 0..PARTITIONS {
        let message = format!("-{index}: offset 1 is above the end of the partition, 0");
        let reply =
            call::commit(bench, committing(ALONE, None, vec![bench.position(index, 1)])).await;
        let what = format!("above the end of partition {index}, by a non-member");
        catalogue.case(what, (InvalidCommit, message), &reply);
    }
    let reply = call::describe(bench, ALONE).await;
    let want = (UnknownGroup, "there is no consumer group \"bad.commits.alone\"");
    catalogue.case("no rejected commit created the group", want, &reply);
    let metadata = "a".repeat(4096);
    let fits = v1::CommitOffset { metadata, ..bench.position(0, 0) };
    let reply = call::commit(bench, committing(ALONE, None, vec![fits])).await;
    catalogue.case("4096 bytes of metadata", Want::Accepted, &reply);
    catalogue.note("the accepted offset is stored", stores(bench, ALONE, &[(0, 0)]).await);
}
