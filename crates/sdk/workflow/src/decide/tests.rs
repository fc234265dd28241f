//! Decisions without a broker.

mod model;
mod world;

use quipu_client::TimestampMs;
use quipu_types::limits::{BATCH_BYTES_MAX_DEFAULT, STREAM_CALL_EVENTS_MAX};
use serde_json::{Value, json};

use crate::decide::Disposition;
use crate::definition::DAY_MS;
use crate::event::FlowEvent;
use crate::label::LabelText;
use crate::request::Verb;
use crate::state::FlowState::{
    Compensated, CompensationFailed, Completed, Paused, Rejected, Running, Stopping,
};
use world::World;

const CANCEL: Verb = Verb::Cancel { reason: None };
const ORDER: &str = "result: outputs.ship
steps:
- {id: pay, action: pay, compensation: refund, pauses: [1h, 2h]}
- {id: ship, action: ship, attempts: 1}";
const LINES: &str = "result: outputs.a
steps: [{id: a, for_each: input, action: x, compensation: u}]";

fn rejections(world: &World) -> usize {
    world.events().filter(|it| matches!(it, FlowEvent::RequestRejected { .. })).count()
}

#[test]
fn if_item_7_of_20_fails_exactly_the_started_items_are_undone() {
    let mut world = World::new(LINES, &json!(vec![0; 20]));
    let seventh = world.take("a[6]");
    world.reject(seventh);
    assert_eq!((world.progress.state, world.running.len()), (Stopping, 9));

    world.work();
    let started = (0..16).rev().filter(|it| *it != 6).map(|it| format!("a[{it}]"));
    assert_eq!(world.ledger.compensations, Vec::from_iter(started));
    assert!(world.ledger.effects.is_empty());
    assert_eq!(world.progress.state, Compensated);
}

#[test]
fn the_output_of_a_list_is_the_list_of_its_outputs() {
    for count in [0, 200] {
        let mut world = World::new(LINES, &json!(vec![0; count]));
        world.work();
        let outputs = Value::from_iter((0..count).map(|it| format!("a[{it}]")));
        assert_eq!(world.progress.result, Some(outputs));
    }
}

#[test]
fn an_unsuitable_value_fails_its_step() {
    let until = "steps: [{id: a, until: input}]";
    for (definition, input, expected) in [
        (LINES, json!(7), "not a list"),
        (LINES, json!(vec![0; 201]), "the limit is 200"),
        (until, json!(7), "RFC 3339"),
        (until, json!("1970-02-01"), "RFC 3339"),
        (until, json!("1971-02-01T00:00:00Z"), "365d"),
    ] {
        let mut world = World::new(definition, &input);
        world.work();
        assert_eq!(world.progress.state, Compensated);
        assert!(world.progress.error.unwrap().contains(expected), "{input}");
    }
}

#[test]
fn the_time_of_a_signal_chooses_the_branch_although_no_worker_runs() {
    let bill = "steps:
- {id: bill, signal: paid, until: input, offset: -1d, on_failure: continue}
- {id: dun, action: dun, if: '!has(outputs.bill)'}";
    for (delay_ms, is_late) in [(DAY_MS - 1, false), (DAY_MS + 1, true)] {
        let mut world = World::new(bill, &json!("1970-01-03T00:00:00Z"));
        world.work();
        world.pass(delay_ms);
        world.request("signal.paid", "");
        world.pass(DAY_MS);
        world.work();

        assert_eq!(world.progress.state, Completed);
        assert_eq!(world.ledger.effects.contains("dun"), is_late);
        assert_eq!(rejections(&world), usize::from(is_late));
    }
}

#[test]
fn a_stored_cancel_precedes_the_next_task() {
    let mut world = World::new(ORDER, &Value::Null);
    world.answer();
    world.send(&CANCEL);
    world.work();
    assert_eq!(world.progress.state, Compensated);
    assert!(world.ledger.attempted.is_empty());
}

#[test]
fn a_retry_that_is_not_due_ends_as_soon_as_the_stop_is_stored() {
    let mut world = World::new(ORDER, &Value::Null);
    let pay = world.take("pay");
    world.fail(pay);
    world.send(&CANCEL);
    world.answer();
    assert_eq!(world.progress.state, Stopping);

    world.work();
    assert_eq!(world.ledger.compensations, ["pay"]);
}

#[test]
fn a_stop_waits_for_a_retry_that_was_delivered_early() {
    let mut world = World::new(ORDER, &Value::Null);
    let pay = world.take("pay");
    world.fail(pay);
    let retry = world.queued.pop().unwrap();
    assert_eq!(world.decide(|it| it.deliver(retry, 1)), Disposition::Ack);

    world.take("pay");
    world.send(&CANCEL);
    world.work();
    assert_eq!(world.progress.state, Stopping);
}

#[test]
fn an_instance_continues_past_an_effect_in_doubt_only_if_that_is_harmless() {
    for (fields, state) in [
        ("compensation: none", Completed),
        ("compensation: refund", Paused),
        ("compensation: none, pivot: true", Paused),
        ("timeout: 1s", Paused),
    ] {
        let steps = format!(
            "steps:
- {{id: card, action: x, attempts: 1, on_failure: continue, {fields}}}
- {{id: bank, action: x, if: '!has(outputs.card)'}}"
        );
        let mut world = World::new(&steps, &Value::Null);
        let card = world.take("card");
        world.expire_lock(card);
        world.work();
        assert_eq!(world.progress.state, state, "{fields}");

        world.reject(card);
        world.work();
        assert!(world.ledger.effects.contains("bank"), "{fields}");
    }
}

#[test]
fn a_skip_without_output_says_that_a_continued_step_did_not_happen() {
    let steps = "steps:
- {id: card, action: x, compensation: u, attempts: 1, on_failure: continue}
- {id: bank, action: x, compensation: u, if: '!has(outputs.card)'}
- {id: ship, action: x}";
    for (output, succeeds_late, undone) in
        [(None, false, "bank"), (None, true, "bank card"), (Some(json!(7)), false, "card")]
    {
        let mut world = World::new(steps, &Value::Null);
        let card = world.take("card");
        world.expire_lock(card);
        world.send(&Verb::Skip { output });

        let ship = world.take("ship");
        if succeeds_late {
            world.succeed(card);
        }
        world.reject(ship);
        world.work();
        assert_eq!(world.ledger.compensations.join(" "), undone);
    }
}

#[test]
fn an_operator_settles_a_pivot_in_doubt() {
    for (verb, state, result) in [
        (Verb::Retry, Completed, json!("ship")),
        (Verb::Skip { output: Some(json!(7)) }, Completed, json!(7)),
        (Verb::Undo, Compensated, Value::Null),
    ] {
        let mut world = World::new(ORDER, &Value::Null);
        let ship = world.take("ship");
        world.fail(ship);
        world.send(&CANCEL);
        world.work();
        assert_eq!(world.progress.label().to_string(), "stuck - PAUSED v=1 step=ship");

        world.send(&verb);
        world.work();
        assert_eq!((world.progress.state, world.progress.result), (state, Some(result)));
    }
}

#[test]
fn an_undo_waits_for_an_operator_at_a_pivot_that_has_succeeded() {
    let flow = "steps:
- {id: pay, action: pay, compensation: refund}
- {id: ship, action: ship, pivot: true}
- {id: mail, action: mail}";
    let mut world = World::new(flow, &Value::Null);
    let mail = world.take("mail");
    world.reject(mail);

    world.send(&Verb::Undo);
    world.work();
    assert_eq!(world.progress.state, CompensationFailed);
    assert!(world.ledger.compensations.is_empty());

    world.send(&Verb::Skip { output: None });
    world.work();
    assert_eq!(world.progress.state, Compensated);
    assert_eq!(world.ledger.compensations, ["pay"]);
}

#[test]
fn a_late_pivot_resumes_a_paused_instance_and_reopens_an_undone_one() {
    let mut paused = World::new(ORDER, &Value::Null);
    let ship = paused.take("ship");
    paused.expire_lock(ship);
    assert_eq!(paused.progress.state, Paused);
    let mut undone = paused.clone();
    undone.send(&Verb::Undo);
    undone.work();

    paused.succeed(ship);
    assert_eq!(paused.progress.state, Completed);
    undone.succeed(ship);
    assert_eq!(undone.progress.state, CompensationFailed);
    assert_eq!(undone.progress.verbs(false), ["skip", "terminate"]);
}

#[test]
fn a_running_instance_is_retried_only_when_its_label_is_overdue() {
    let mut world = World::new(ORDER, &Value::Null);
    world.answer();
    let label = world.progress.label();
    assert_eq!(label.due, Some(TimestampMs::new(60_000)));
    assert_eq!(LabelText::parse(&label.text).unwrap().steps, ["pay"]);

    world.queued.clear();
    for (ms, state) in [(359_999, Running), (1, Completed)] {
        world.pass(ms);
        world.send(&Verb::Retry);
        world.work();
        assert_eq!(world.progress.state, state);
    }
}

#[test]
fn a_malformed_request_is_only_rejected() {
    for (subject, value) in [
        ("start", "{}"),
        ("stop", ""),
        ("cancel", "{"),
        ("cancel", r#"{"type":"FlowCompleted"}"#),
        ("signal.other", "1"),
        ("cancel", r#"{"output":18446744073709551616}"#),
        ("skip", ""),
    ] {
        let mut world = World::new(ORDER, &Value::Null);
        world.request(subject, value);
        world.work();
        assert_eq!((world.progress.state, rejections(&world)), (Completed, 1), "{subject} {value}");
    }
}

#[test]
fn a_rejected_start_closes_its_stream() {
    let too_deep = (0..100).fold(json!(1), |it, _| json!([it]));
    let mut world = World::new(ORDER, &too_deep);
    world.work();
    assert_eq!(world.progress.state, Rejected);
    assert!(!world.progress.label().phase.is_open());
}

#[test]
fn the_answers_to_many_requests_fit_into_appends_and_precede_the_next_task() {
    let mut world =
        World::new("steps: [{id: a, action: x}, {id: b, signal: go, timeout: 1d}]", &Value::Null);
    world.answer();
    let large = json!("x".repeat(60_000)).to_string();
    for count in 0..1_200 {
        world.request("signal.go", if count < 20 { &large } else { "" });
    }
    world.send(&CANCEL);
    world.work();

    assert_eq!(world.progress.state, Compensated);
    for events in &world.appends {
        assert!(events.len() < STREAM_CALL_EVENTS_MAX / 2);
        assert!(serde_json::to_vec(&events[..]).unwrap().len() < BATCH_BYTES_MAX_DEFAULT / 2);
    }
}
