//! The rounds of an erasure.

use quipu_types::erasure::{ErasedTopic, Erasure, Finding};
use quipu_types::{Offset, PartitionId, PartitionIndex, TimestampMs};

use super::*;
use crate::erasures::{ErasureChange, ErasureRefusal, Round, rounds};

const FEES: TopicId = TopicId::from_bytes([1; 16]);

fn change(state: &mut State, change: ErasureChange) -> Result<Outcome, Refusal> {
    run(state, Command::decode(&Command::ChangeErasure(change).encode()).unwrap())
}

fn start(state: &mut State, salt: u8) -> Result<Outcome, Refusal> {
    let keys = serde_json::json!({"salt": TopicId::from_bytes([salt; 16]), "hashes": []});
    let keys = serde_json::from_value(keys).unwrap();
    let topics = [(FEES, ErasedTopic { name: name("fees"), ends: vec![Offset::new(9)] })].into();
    change(state, ErasureChange::Start(Box::new(Erasure { keys, topics, ..Erasure::default() })))
}

fn started() -> State {
    let mut state = formed(3);
    run(&mut state, topic("fees", 1, 1, None)).unwrap();
    start(&mut state, 1).unwrap();
    state
}

/// Reports for a round, or else for the current one. Returns how many nodes are then awaited.
fn done(state: &mut State, nodes: &[u64], round: Option<Round>) -> usize {
    let (round, now) =
        (round.or_else(|| rounds::current(&state.image)).unwrap(), TimestampMs::new(7));
    for node in nodes.iter().copied().map(NodeId::new) {
        change(state, ErasureChange::Done { node, round, now }).unwrap();
    }
    rounds::awaited(&state.image).len()
}

#[test]
fn an_erasure_is_complete_only_after_a_round_without_findings() {
    let mut state = started();
    let (partition, node) = (PartitionId::new(FEES, PartitionIndex::new(0)), NodeId::new(2));
    let found = |records, first| Finding {
        partition,
        node,
        records,
        range: Some((Offset::new(first), Offset::new(8))),
        undecodable: 0,
    };
    for finding in [found(3, 2), found(1, 8)] {
        let round = rounds::current(&state.image);
        change(&mut state, ErasureChange::Found { id: 1, findings: vec![finding] }).unwrap();
        assert_eq!(done(&mut state, &[1, 2, 3], round), 3);
        assert_eq!(done(&mut state, &[1, 2, 3], round), 3, "repeated reports do not count");
    }
    assert_eq!(done(&mut state, &[1, 2, 3], None), 0);
    assert_eq!(state.image.erasures.get(1).unwrap().findings, [found(3, 2)]);
}

#[test]
fn reports_from_before_a_move_do_not_count() {
    let mut state = started();
    let before = rounds::current(&state.image);
    assert_eq!(done(&mut state, &[1, 2], before), 1);
    run(&mut state, moving::send(1, &[(0, 6)])).unwrap();
    assert_eq!(rounds::current(&state.image), None);
    let arrival = moving::arrive(1, 0, state.image.version.get());
    run(&mut state, arrival).unwrap();
    assert_eq!(done(&mut state, &[3], before), 3);
    assert_eq!(done(&mut state, &[3], None), 2);
}

#[test]
fn one_erasure_runs_at_a_time_and_the_last_hundred_are_kept() {
    let mut state = started();
    assert_eq!(start(&mut state, 2), Err(ErasureRefusal::InProgress { id: 1 }.into()));
    for id in 1..=101 {
        assert_eq!(start(&mut state, id), Ok(Outcome::ErasureChanged(id.into())));
        done(&mut state, &[1, 2, 3], None);
    }
    assert!(state.image.erasures.all().map(|it| it.id).eq(2..=101));
}
