//! Tests: requests from a member after it has joined.

use anyhow::{Context, Result};
use bytes::Bytes;
use quipu_proto::v1;
use quipu_types::ErrorCode::{
    InvalidSubscription, Malformed, RequestTooLarge, UnknownGroup, UnknownMember,
};

use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::groups::bad_input::bench::Bench;
use crate::groups::bad_input::call;
use crate::groups::bad_input::raw_member::joining;

const GROUP: &str = "bad.members";

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("member");
    unknown(bench, catalogue).await?;
    for (at, (what, request, want)) in requests(bench).into_iter().enumerate() {
        let member = format!("m-{at}");
        let mut joined = call::join(bench, joining(GROUP, &member)).await.context(what.clone())?;
        catalogue.case(&what, want, &joined.say(request).await);
        catalogue.case(
            format!("the stream ends after {what}"),
            Want::Accepted,
            &joined.last().await,
        );
        // Despite the invalid request, the client remains a member for as long as its session
        // lasts.
        let again = v1::JoinRequest { epoch: joined.epoch, ..joining(GROUP, &member) };
        let again = call::join(bench, again).await;
        catalogue.case(format!("the member can resume after {what}"), Want::Accepted, &again);
    }
    Ok(())
}

/// An unknown member that presents an epoch gets an error that instructs it to rejoin as a new
/// member.
async fn unknown(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    const UNKNOWN_MEMBER: &str = "does not know member ghost: it expired, or was fenced or replaced. It must release all partitions and join again with epoch 0";
    let ghost = |epoch: u64| v1::JoinRequest { epoch, ..joining(GROUP, "ghost") };
    let reply = call::join(bench, ghost(7)).await;
    catalogue.case("an epoch in an unknown group", (UnknownMember, UNKNOWN_MEMBER), &reply);
    let reply = call::describe(bench, GROUP).await;
    let want = (UnknownGroup, "there is no consumer group \"bad.members\"");
    catalogue.case("the rejected join did not create the group", want, &reply);
    let mut joined = call::join(bench, joining(GROUP, "known")).await.context("join")?;
    for epoch in [1, u64::MAX] {
        let reply = call::join(bench, ghost(epoch)).await;
        catalogue.case(
            format!("epoch {epoch} from an unknown member"),
            (UnknownMember, UNKNOWN_MEMBER),
            &reply,
        );
    }
    catalogue.case("the existing member stays", Want::Accepted, &joined.beat().await);
    Ok(())
}

fn requests(bench: &Bench) -> Vec<(String, v1::JoinRequest, Want)> {
    let mut cases: Vec<(String, v1::JoinRequest, Want)> = Vec::new();
    for leaving in [-1, 4, 99] {
        let request = v1::JoinRequest { leaving, ..v1::JoinRequest::default() };
        let message = format!("leaving: {leaving} is unknown; use 0 to 3");
        cases.push((format!("leaving {leaving}"), request, (Malformed, message).into()));
    }
    let wanting = |topics: &[&str], patterns: &[&str]| {
        let owned = |list: &[&str]| list.iter().map(|it| String::from(*it)).collect();
        let (topics, patterns) = (owned(topics), owned(patterns));
        let subscription = v1::Subscription { topics, patterns, ..Default::default() };
        v1::JoinRequest { subscription: Some(subscription), ..v1::JoinRequest::default() }
    };
    for (what, request, message) in [
        (
            "an empty subscription",
            wanting(&[], &[]),
            "the subscription names no topic and no pattern",
        ),
        (
            "a subscription with an invalid name",
            wanting(&["a/b"], &[]),
            "topic \"a/b\": topic name",
        ),
        (
            "a subscription with an invalid pattern",
            wanting(&[], &["("]),
            "pattern \"(\": error: unclosed group",
        ),
    ] {
        cases.push((what.to_owned(), request, (InvalidSubscription, message).into()));
    }
    let holding = |topic: v1::TopicPartitions| {
        let held = Some(v1::HeldPartitions { partitions: vec![topic] });
        v1::JoinRequest { held, ..v1::JoinRequest::default() }
    };
    let topic_id = Bytes::from_static(&[7; 15]);
    let short = v1::TopicPartitions { topic_id, partitions: vec![0], ..Default::default() };
    let message = "held.partitions[0].topic_id: a topic id must have 16 bytes, got 15";
    cases.push(("holding a short id".to_owned(), holding(short), (Malformed, message).into()));
    let message = "held.partitions: 200001 is above the limit of 200000";
    let want = Want::from((RequestTooLarge, message));
    cases.push(("holding too many".to_owned(), holding(bench.partitions(0..200_001)), want));
    cases
}
