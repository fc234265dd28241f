//! The archive's record, and which topics may be archived.

use quipu_types::ArchiveId;

use super::*;
use crate::{ArchiveChange, ArchiveRecord, Recovery, TopicPattern};

const ON: (&str, &str) = ("archive", "on");
const OFF: (&str, &str) = ("archive", "off");
const COMPACT: (&str, &str) = ("cleanup-policy", "compact");
const DELETE: (&str, &str) = ("cleanup-policy", "delete");

/// Three nodes, of which the first `count` have a location.
fn with_locations(count: u64) -> State {
    let mut state = formed(3);
    for node in 1..=count {
        let restarted = NodeRegistration { has_archive: true, ..registration(node) };
        run(&mut state, Command::RegisterNode(restarted)).unwrap();
    }
    state
}

fn archive_everything() -> Command {
    Command::SetPolicy(Policy::new(TopicPattern::new("*").unwrap(), settings(&[ON])).unwrap())
}

#[test]
fn archiving_needs_a_location_on_every_node() {
    let commands =
        [topic_with("new", 2, 1, None, &[ON]), alter("fees", &[ON], &[]), archive_everything()];
    for command in commands {
        let result_with = |locations| {
            let mut state = with_locations(locations);
            run(&mut state, topic("fees", 1, 1, None)).unwrap();
            run(&mut state, command.clone())
        };

        let refusal = result_with(2).unwrap_err().to_string();
        assert!(refusal.contains("node 3 has no archive.url"), "{refusal}");
        result_with(3).unwrap();
    }
}

#[test]
fn a_topic_is_never_both_archived_and_compacted() {
    for (first, undone, second) in [(ON, OFF, COMPACT), (COMPACT, DELETE, ON)] {
        let mut state = with_locations(3);
        run(&mut state, topic_with("fees", 1, 1, None, &[first, second])).unwrap_err();
        run(&mut state, topic_with("fees", 1, 1, None, &[first])).unwrap();
        run(&mut state, alter("fees", &[undone], &[])).unwrap();

        let refusal = run(&mut state, alter("fees", &[second], &[])).unwrap_err().to_string();
        assert!(refusal.contains("create another topic"), "{refusal}");
    }
}

#[test]
fn a_policy_archives_new_topics_unless_they_are_compacted_or_opt_out() {
    let mut state = with_locations(3);
    for command in [
        topic("old", 1, 1, None),
        archive_everything(),
        topic("new", 2, 1, None),
        topic_with("compacted", 3, 1, None, &[COMPACT]),
        topic_with("exempt", 4, 1, None, &[OFF]),
        alter("old", &[], &[ConfigKey::Archive]),
        alter("new", &[], &[ConfigKey::Archive]),
    ] {
        run(&mut state, command).unwrap();
    }

    for topic in state.image.topics.values() {
        let is_archived = state.image.effective(topic).is_archived;
        assert_eq!(is_archived, topic.name.as_str() == "new", "{}", topic.name);
    }
}

#[test]
fn the_archive_keeps_its_first_id_and_until_a_recovery_its_newest_tokens() {
    let mut state = formed(1);
    let id = ArchiveId::from_bytes([1; 16]);
    let mut changes = vec![ArchiveChange::Create(id), ArchiveChange::Establish];
    changes.extend((0..260).chain([259]).map(ArchiveChange::AddToken));
    changes.push(ArchiveChange::Create(ArchiveId::from_bytes([2; 16])));
    for change in changes {
        let command = Command::decode(&Command::ChangeArchive(change).encode()).unwrap();
        run(&mut state, command).unwrap();
    }

    let mut expected = ArchiveRecord { id, tokens: (4..260).collect(), is_established: true };
    assert_eq!(state.image.archive.as_deref(), Some(&expected));

    let survivors = vec![NodeId::new(1)];
    let recovery = Recovery { cluster: cluster(2), survivors, holders: BTreeMap::new() };
    let recovered = recovery.apply(&state, MetadataVersion::new(99));
    expected.tokens.clear();
    assert_eq!(recovered.image.archive.as_deref(), Some(&expected));
}
