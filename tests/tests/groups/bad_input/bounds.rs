//! Tests: numeric and string fields of the first request, at and beyond their limits.

use anyhow::Result;
use bytes::Bytes;
use quipu_proto::v1;
use quipu_types::ErrorCode::{InvalidGroup, Malformed, RequestTooLarge, UnknownGroup};

use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::groups::bad_input::bench::{Bench, TOPIC};
use crate::groups::bad_input::call;
use crate::groups::bad_input::raw_member::{joining, subscribing};

const GROUP: &str = "bad.bounds";

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("bound");
    for (what, subscription, want) in refused() {
        let reply = call::join(bench, subscribing(GROUP, "one", subscription)).await;
        catalogue.case(what, want, &reply);
    }
    for (what, held, want) in held(bench) {
        let held = Some(v1::HeldPartitions { partitions: vec![held] });
        let reply = call::join(bench, v1::JoinRequest { held, ..joining(GROUP, "one") }).await;
        catalogue.case(format!("held: {what}"), want, &reply);
    }
    let want = (UnknownGroup, "there is no consumer group \"bad.bounds\"");
    let reply = call::describe(bench, GROUP).await;
    catalogue.case("no rejected member created the group", want, &reply);
    for (what, subscription) in accepted() {
        let reply = call::join(bench, subscribing(GROUP, "one", subscription)).await;
        catalogue.case(what, Want::Accepted, &reply);
    }
    Ok(())
}

fn reading() -> v1::Subscription {
    v1::Subscription { topics: vec![TOPIC.to_owned()], ..v1::Subscription::default() }
}

fn session(session_timeout_ms: u32) -> v1::Subscription {
    v1::Subscription { session_timeout_ms, ..reading() }
}

fn processing(processing_timeout_ms: u32) -> v1::Subscription {
    v1::Subscription { processing_timeout_ms, ..reading() }
}

fn instance(instance_id: &str) -> v1::Subscription {
    v1::Subscription { instance_id: instance_id.to_owned(), ..reading() }
}

fn client(client: String) -> v1::Subscription {
    v1::Subscription { client, ..reading() }
}

type Case = (String, v1::Subscription, Want);

fn refused() -> Vec<Case> {
    let mut cases: Vec<Case> = Vec::new();
    for ms in [1, 5_999, 1_800_001, u32::MAX] {
        let message =
            format!("session_timeout_ms is {ms}; it must be 6000 to 1800000, or 0 for the default");
        cases.push((format!("a session of {ms} ms"), session(ms), (Malformed, message).into()));
    }
    for ms in [1, 999, 86_400_001, u32::MAX] {
        let message = format!(
            "processing_timeout_ms is {ms}; it must be 1000 to 86400000, or 0 for the default"
        );
        cases.push((format!("processing of {ms} ms"), processing(ms), (Malformed, message).into()));
    }
    for assignor in [-1, 3, 99, i32::MAX, i32::MIN] {
        let message =
            format!("subscription.assignor: {assignor} is unknown; use 1 (uniform), 2 (range)");
        let subscription = v1::Subscription { assignor, ..reading() };
        cases.push((format!("assignor {assignor}"), subscription, (Malformed, message).into()));
    }
    for (what, id, message) in [
        ("301 bytes", "i".repeat(301), "instance_id: it has 301 bytes; at most 300 are allowed"),
        ("a blank", "desk 1".to_owned(), "instance_id: it has ' ' at byte 4"),
        ("NUL", "\0".to_owned(), "instance_id: it has '\\0' at byte 0"),
    ] {
        let want = Want::from((InvalidGroup, message));
        cases.push((format!("an instance id of {what}"), instance(&id), want));
    }
    let message = "subscription.client: 256 is above the limit of 255";
    let want = Want::from((RequestTooLarge, message));
    cases.push(("a client of 256 bytes".to_owned(), client("c".repeat(256)), want));
    cases
}

fn held(bench: &Bench) -> Vec<(String, v1::TopicPartitions, Want)> {
    let mut cases = Vec::new();
    for length in [0, 15, 17] {
        let topic_id = Bytes::from(vec![7; length]);
        let topic = v1::TopicPartitions { topic_id, partitions: vec![0], ..Default::default() };
        let message =
            format!("held.partitions[0].topic_id: a topic id must have 16 bytes, got {length}");
        cases.push((format!("a topic id of {length} bytes"), topic, (Malformed, message).into()));
    }
    let message = "held.partitions: 200001 is above the limit of 200000";
    let want = Want::from((RequestTooLarge, message));
    cases.push(("200001 partitions".to_owned(), bench.partitions(0..200_001), want));
    cases
}

fn accepted() -> Vec<(&'static str, v1::Subscription)> {
    let range = v1::Subscription { assignor: v1::Assignor::Range.into(), ..reading() };
    vec![
        ("a session of 6000 ms is accepted", session(6_000)),
        ("a session of 1800000 ms is accepted", session(1_800_000)),
        ("processing of 1000 ms is accepted", processing(1_000)),
        ("processing of 86400000 ms is accepted", processing(86_400_000)),
        ("the range assignor is accepted", range),
        ("an instance id of 300 bytes is accepted", instance(&"i".repeat(300))),
        ("a client of 255 bytes is accepted", client("c".repeat(255))),
    ]
}
