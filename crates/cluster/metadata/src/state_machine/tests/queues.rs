//! Queues. `quipu-types` tests the rules within one topic.

use quipu_types::queue::QueueChange;
use quipu_types::{ErrorCode, QueueId};

use super::*;
use crate::command::CommandResponse;

const FEES: TopicId = TopicId::from_bytes([1; 16]);

fn with_fees() -> State {
    let mut state = formed(1);
    run(&mut state, topic("fees", 1, 2, None)).expect("create");
    state
}

fn change(change: QueueChange) -> Command {
    Command::ChangeQueue { topic: FEES, name: "billing".into(), change }
}

fn declare() -> Command {
    let settings = [("order".into(), "key".into())].into();
    change(QueueChange::Declare {
        id: QueueId::new(u64::MAX),
        settings,
        starts: vec![(1, 7)],
        may_recreate: true,
    })
}

pub(super) fn refusal(state: &mut State, command: Command) -> ErrorCode {
    let before = state.clone();
    let code = run(state, command).expect_err("refused").code();
    assert_eq!(*state, before);
    code
}

#[test]
fn a_topic_with_queues_is_not_compacted_and_one_that_ever_was_gets_no_queue() {
    let mut state = with_fees();
    let cleanup = |value| alter("fees", &[("cleanup-policy", value)], &[]);
    run(&mut state, declare()).expect("declare");
    assert_eq!(refusal(&mut state, cleanup("compact")), ErrorCode::QueueConflict);
    run(&mut state, change(QueueChange::Delete)).expect("delete");
    for value in ["compact", "delete"] {
        run(&mut state, cleanup(value)).expect("alter");
        assert_eq!(refusal(&mut state, declare()), ErrorCode::QueueConflict);
    }
}

#[test]
fn the_queues_of_a_cluster_are_limited() {
    let mut state = with_fees();
    let Ok(Outcome::QueueChanged(Some(queue))) = run(&mut state, declare()) else { panic!() };
    let Ok(Outcome::TopicCreated(mut other)) = run(&mut state, topic("other", 2, 1, None)) else {
        panic!()
    };
    let names = (0..limits::CLUSTER_QUEUES_MAX).map(|n| n.to_string());
    other.queues = names.map(|name| (name, Arc::clone(&queue))).collect();
    state.image.insert_topic(Arc::new(other));
    run(&mut state, declare()).expect("it exists");
    run(&mut state, change(QueueChange::Delete)).expect("delete");
    assert_eq!(refusal(&mut state, declare()), ErrorCode::InvalidQueue);
}

#[test]
fn the_command_and_the_stored_queue_keep_their_format() {
    let command = br#"{"v":1,"command":{"change-queue":{
        "topic":"01010101-0101-0101-0101-010101010101","name":"billing","change":{"declare":
        {"id":18446744073709551615,"settings":{"order":"key"},"starts":[[1,7]],
        "may_recreate":true}}}}}"#;
    assert_eq!(Command::decode(command).expect("valid"), declare());
    let mut state = with_fees();
    let row = |state: &State| serde_json::to_value(state.image.topic_by_id(&FEES)).expect("JSON");
    assert_eq!(row(&state).get("queues"), None);
    let result = run(&mut state, declare());
    let response = CommandResponse { version: state.image.version, result };
    assert_eq!(CommandResponse::decode(&response.encode()), Ok(response));
    let stored = serde_json::json!({"billing": {"id": u64::MAX, "starts": [[1, 7]], "settings": {
        "lock": "30s", "max-deliveries": "5", "first-pause": "1s", "longest-pause": "1m",
        "order": "key", "types": "", "dead-letters": "{topic}.dlq",
    }}});
    assert_eq!(row(&state)["queues"], stored);

    run(&mut state, change(QueueChange::Delete)).expect("delete");
    assert_eq!(row(&state)["deleted_queues"], serde_json::json!(["billing"]));
}
