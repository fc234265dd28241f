//! The rounds of an erasure.

use quipu_types::erasure::{ErasedArchive, ErasedTopic, Erasure, Finding, Place};
use quipu_types::{Offset, PartitionId, PartitionIndex, TimestampMs};

use super::*;
use crate::erasures::{ErasureChange, ErasureRefusal, Round, rounds};

const FEES: TopicId = TopicId::from_bytes([1; 16]);

fn change(state: &mut State, change: ErasureChange) -> Result<Outcome, Refusal> {
    run(state, Command::decode(&Command::ChangeErasure(change).encode()).unwrap())
}

fn start(state: &mut State, salt: u8) -> Result<Outcome, Refusal> {
    start_with(state, salt, None)
}

fn start_with(
    state: &mut State,
    salt: u8,
    archive: Option<ErasedArchive>,
) -> Result<Outcome, Refusal> {
    let keys = serde_json::json!({"salt": TopicId::from_bytes([salt; 16]), "hashes": []});
    let keys = serde_json::from_value(keys).unwrap();
    let topics =
        [(FEES, ErasedTopic { name: name("fees"), ends: vec![Offset::new(9)], archive })].into();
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
        records,
        range: Some((Offset::new(first), Offset::new(8))),
        ..Finding::new(partition, Place::Node(node))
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

/// An erasure of a topic whose archive ends at offset 5.
fn started_with_archive() -> State {
    let mut state = formed(3);
    run(&mut state, topic("fees", 1, 1, None)).unwrap();
    let archive = ErasedArchive { ends: vec![Offset::new(5)], bytes: 100 };
    start_with(&mut state, 1, Some(archive)).unwrap();
    state
}

#[test]
fn an_erasure_of_an_archived_topic_has_two_rounds_even_without_findings() {
    let mut state = started_with_archive();
    assert_eq!(done(&mut state, &[1, 2, 3], None), 3);
    assert_eq!(done(&mut state, &[1, 2, 3], None), 0);
}

#[test]
fn a_record_counts_once_wherever_and_however_often_it_is_found() {
    let mut state = started_with_archive();
    let partition = PartitionId::new(FEES, PartitionIndex::new(0));
    let object = |end| Place::Archive { end: Offset::new(end) };
    let node = |id| Place::Node(NodeId::new(id));

    for (place, offsets, expected) in [
        (object(3), vec![0, 1], 2),
        (object(5), vec![4], 3),
        (object(5), vec![4], 3),
        (object(3), vec![0, 1], 3),
        (node(1), vec![4, 5, 8], 5),
        (node(2), vec![5, 8], 5),
        (object(7), vec![5], 5),
    ] {
        let mut finding = Finding::new(partition, place);
        for offset in offsets {
            finding.add(Offset::new(offset), state.image.erasures.get(1).unwrap());
        }
        change(&mut state, ErasureChange::Found { id: 1, findings: vec![finding] }).unwrap();
        assert_eq!(state.image.erasures.get(1).unwrap().record_count(), expected, "{place:?}");
    }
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
