//! Starts and verbs of callers that cannot append events.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use quipu_client::ErrorCode::{self, InvalidAppend, InvalidStream};
use quipu_client::stream::{Appended, Expected};
use quipu_client::{NewRecord, TimestampMs};
use quipu_testkit::until;
use quipu_workflow::FlowState::{
    self, Compensated, Completed, Pending, Rejected, Running, Terminated,
};
use quipu_workflow::{Filter, Flow, FlowEvent, Instance, Verb};

use super::scene::{Login, Role, Scene, WAIT, fails_with, reaches};

const WORK: &str = "{id: work, action: work, compensation: none}";

/// Sends a start without the checks of [`Flow::start`].
async fn start(login: &Login, key: &str, event: NewRecord) -> quipu_client::Result<Appended> {
    let streams = login.client.streams();
    Box::pin(streams.request(login.flow.store(), key, "start", Expected::Any, event)).await
}

fn value(text: impl AsRef<[u8]>) -> NewRecord {
    NewRecord::new("unused", text.as_ref())
}

fn header(name: &str, text: impl AsRef<[u8]>) -> NewRecord {
    value("{}").header(name, text.as_ref())
}

/// Each key and event, with the state that a worker gives it, or the error of its sender.
fn hostile_starts() -> Vec<(String, NewRecord, Result<FlowState, ErrorCode>)> {
    let nested = |depth: usize| value("[".repeat(depth) + &"]".repeat(depth));
    let sized = |bytes: usize| value(format!("\"{}\"", "x".repeat(bytes - 2)));
    let forged = r#"{"type":"FlowTerminated","key":"k","state":"TERMINATED","version":9}"#;
    let long_key = "k".repeat(201);
    let starts = [
        ("empty", value(""), Ok(Running)),
        ("null", NewRecord { value: None, ..value("") }, Ok(Running)),
        ("forged event", value(forged), Ok(Running)),
        ("largest", sized(64 << 10), Ok(Running)),
        ("too large", sized((64 << 10) + 1), Err(InvalidAppend)),
        ("larger when printed", value(format!("[{}1]", "1e15,".repeat(13_000))), Ok(Rejected)),
        ("deep", nested(64), Ok(Running)),
        ("too deep for an event", nested(127), Ok(Rejected)),
        ("too deep for a parser", nested(30_000), Ok(Rejected)),
        ("not JSON", value("{"), Ok(Rejected)),
        ("not UTF-8", value(b"\"\xff\""), Ok(Rejected)),
        ("half a character", value(r#""\ud800""#), Ok(Rejected)),
        ("reserved key", value(r#"{"$serde_json::private::RawValue":"1"}"#), Ok(Rejected)),
        ("infinite", value("1e999"), Ok(Rejected)),
        ("longest tenant", header("ce_tenant", "\n".repeat(512)), Ok(Running)),
        ("too long a tenant", header("ce_tenant", "t".repeat(513)), Err(InvalidAppend)),
        ("binary tenant", header("ce_tenant", b"\xff"), Err(InvalidAppend)),
        ("two tenants", header("ce_tenant", "a").header("ce_tenant", "b"), Err(InvalidAppend)),
        ("longest correlation", header("ce_correlationid", "\0".repeat(256)), Ok(Running)),
        ("broken trace", header("traceparent", "é".repeat(256)), Ok(Running)),
        ("other type", header("ce_type", "FlowStarted"), Err(InvalidAppend)),
        (
            "other envelope",
            header("content-type", "application/cloudevents+json"),
            Err(InvalidAppend),
        ),
        ("closed", header("quipu-label", "closed - COMPLETED v=1"), Err(InvalidAppend)),
        ("copy", header("quipu-redrive-count", "1"), Err(InvalidAppend)),
        // As an id, this key names the instance `empty`.
        ("inbox/empty", value("{}"), Ok(Rejected)),
        ("..", value("{}"), Ok(Running)),
        (" --all <b>%2F?#\u{202e}", value("{}"), Ok(Running)),
        (&long_key[1..], value("{}"), Ok(Running)),
        (long_key.as_str(), value("{}"), Err(InvalidStream)),
        ("", value("{}"), Err(InvalidStream)),
        ("a\0b", value("{}"), Err(InvalidStream)),
    ];
    Vec::from(starts.map(|(key, event, expected)| (key.to_owned(), event, expected)))
}

/// Waits until the list has exactly these ids and states, and reads each instance.
async fn shows(flow: &Flow, expected: &BTreeMap<String, FlowState>) -> Result<()> {
    until("the list", WAIT, async || {
        let listing = Box::pin(flow.list(&Filter::default(), None, 100)).await?;
        let listed = BTreeMap::from_iter(listing.instances.into_iter().map(|it| (it.id, it.state)));
        ensure!(listed == *expected, "it has {listed:?}");
        Ok(())
    })
    .await?;

    for (id, state) in expected {
        reaches(flow, id, *state).await?;
    }
    Ok(())
}

pub(super) async fn no_start_leaves_an_instance_that_an_operator_cannot_see_and_end(
    scene: &Scene,
) -> Result<()> {
    let flow = scene.apply("inbox", &[WORK, "{id: fee, signal: paid, timeout: 1d}"]).await?;
    let starter = scene.login(&flow, Role::Starter).await?;
    let operator = scene.login(&flow, Role::Operator).await?.flow;

    let mut states = BTreeMap::new();
    for (key, event, expected) in hostile_starts() {
        let id = format!("inbox/{key}");
        let result = start(&starter, &key, event).await;
        match expected {
            Err(code) => fails_with(result, code).context(id)?,
            Ok(state) => {
                result.context(key)?;
                states.insert(id, state);
            }
        }
    }
    shows(&operator, &states.keys().map(|id| (id.clone(), Pending)).collect()).await?;
    let pending = operator.count(&Filter { state: Some(Pending), ..Filter::default() }).await?;
    ensure!(pending.total == states.len() as u64, "{pending:?}");

    let _worker = scene.worker(&flow).await?;
    shows(&operator, &states).await?;

    let terminate = Verb::Terminate { reason: None };
    let bulk = operator.send_all(&Filter::default(), &terminate, None, None, 100).await?;
    ensure!(bulk.failed.is_empty(), "{bulk:?}");
    states.values_mut().filter(|it| **it == Running).for_each(|it| *it = Terminated);
    shows(&operator, &states).await
}

pub(super) async fn two_starts_with_one_event_id_get_different_effect_keys(
    scene: &Scene,
) -> Result<()> {
    let flow = scene.apply("twins", &[WORK]).await?;
    let starter = scene.login(&flow, Role::Starter).await?;
    let mut worker = scene.manual_worker(&flow).await?;

    let mut effect_keys = Vec::new();
    for key in ["first", "second"] {
        start(&starter, key, header("ce_id", "chosen")).await?;
        effect_keys.push(worker.next_call().await?.end(Ok(())).effect_key);
        reaches(&flow, key, Completed).await?;
        ensure!(starter.flow.status(key).await?.state == Completed);
    }
    ensure!(effect_keys[0] != effect_keys[1], "{effect_keys:?}");
    Ok(())
}

pub(super) async fn without_a_worker_a_cancel_precedes_the_next_task(scene: &Scene) -> Result<()> {
    let flow = scene.apply("parcel", &["{id: ship, action: work, pivot: true}"]).await?;
    let operator = scene.login(&flow, Role::Operator).await?.flow;
    // The first instance has its task already, and the second is only requested.
    let ids = [flow.start(&()).await?, operator.start(&()).await?];
    for id in &ids {
        ensure!(operator.cancel(id).await?.state.is_none(), "the operator has answered itself");
    }

    let worker = scene.manual_worker(&flow).await?;
    for id in &ids {
        reaches(&flow, id, Compensated).await?;
    }
    ensure!(worker.is_idle(), "a cancelled parcel was shipped");
    Ok(())
}

fn first_timer(instance: &Instance) -> Result<TimestampMs> {
    let due = instance
        .history
        .iter()
        .find_map(|entry| if let FlowEvent::Task(task) = &entry.event { task.due } else { None });
    due.context("no timer")
}

pub(super) async fn without_a_worker_only_a_timely_signal_beats_its_timer(
    scene: &Scene,
) -> Result<()> {
    let flow = scene.apply("offer", &["{id: fee, signal: paid, timeout: 1s}", WORK]).await?;
    let signaller = scene.login(&flow, Role::Signaller).await?.flow;
    let late = flow.start(&()).await?;
    // A busy machine may need several instances for this.
    let timely = until("a signal before its timer", WAIT, async || {
        let id = flow.start(&()).await?;
        Box::pin(signaller.signal(&id, "paid", ())).await?;
        let instance = Box::pin(flow.get(&id)).await?;
        ensure!(instance.updated_at < first_timer(&instance)?, "it was late");
        Ok(id)
    })
    .await?;

    until("both timers to be due", WAIT, async || {
        let instance = Box::pin(flow.get(&timely)).await?;
        ensure!(instance.now > first_timer(&instance)?, "one is not");
        Ok(())
    })
    .await?;
    signaller.signal(&late, "paid", ()).await?;

    let _worker = scene.worker(&flow).await?;
    reaches(&flow, &timely, Completed).await?;
    reaches(&flow, &late, Compensated).await.map(drop)
}
