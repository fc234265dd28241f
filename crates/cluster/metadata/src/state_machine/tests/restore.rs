//! Restores of the metadata, through the form that a backup stores.

use quipu_access::{Change, Principal};
use quipu_types::ErrorCode;
use quipu_types::schema::{SchemaId, Subject};

use super::queues::refusal;
use super::*;
use crate::names::NameChange;
use crate::restore::{RestoreChange, Restoring, decode, saved_settings, saved_topic};
use crate::schemas::{SchemaRecord, SubjectRecord, Version};

const NEW: TopicId = TopicId::from_bytes([7; 16]);

fn with_fees(nodes: u64, replication: Option<u8>) -> State {
    let mut state = formed(nodes);
    run(&mut state, topic("fees", 1, 2, replication)).expect("create");
    state
}

fn step(change: RestoreChange) -> Command {
    Command::decode(&Command::Restore(change).encode()).expect("decode")
}

fn fees_of(source: &State, backup: &str, is_whole_cluster: bool) -> Command {
    salvaged_fees_of(source, backup, None, is_whole_cluster)
}

fn salvaged_fees_of(
    source: &State,
    backup: &str,
    losses: Option<u64>,
    is_whole_cluster: bool,
) -> Command {
    let saved = saved_topic(source.image.topic(&name("fees")).expect("exists"));
    let mut record: Box<TopicRecord> = decode(saved.as_bytes()).expect("decode");
    let mark = Restoring { backup: backup.into(), source: record.id, is_whole_cluster, losses };
    (record.id, record.restoring) = (NEW, Some(Arc::new(mark)));
    step(RestoreChange::Topic { record, set: Vec::new(), down: BTreeSet::new() })
}

fn settings_of(source: &State) -> Vec<Command> {
    let parts = saved_settings(&source.image).into_iter();
    let parts = parts.map(|part| decode(part.as_bytes()).expect("decode"));
    parts.map(|entries| step(RestoreChange::Settings { backup: "a".into(), entries })).collect()
}

fn add_schema(state: &mut State, id: u32, guid: u8) {
    let schema = SchemaRecord {
        guid: quipu_types::schema::SchemaGuid::from_bytes([guid; 16]),
        format: quipu_types::schema::SchemaFormat::Avro,
        name: None,
        text: "x".repeat(600_000),
        references: Vec::new(),
    };
    let (registry, id) = (Arc::make_mut(&mut state.image.schemas), SchemaId::new(id));
    registry.insert_schema(id, Arc::new(schema));
    let versions = vec![Version { number: 4, id, is_deleted: guid == 2 }];
    let subject = Arc::new(SubjectRecord { versions, ..<_>::default() });
    registry.put_subject(Subject::new(&format!("s{id}")).expect("valid"), subject);
}

#[test]
fn replication_follows_the_number_of_nodes_unless_it_was_chosen_lower() {
    for (from, chosen, into, expected) in [(3, None, 1, 1), (1, None, 3, 3), (3, Some(1), 3, 1)] {
        let mut state = formed(into);
        run(&mut state, fees_of(&with_fees(from, chosen), "a", true)).expect("restore");
        let topic = state.image.topic_by_id(&NEW).expect("exists");
        assert_eq!((topic.replication, topic.lacks_nodes), (expected, into == 1));
        assert!(
            topic.partitions.iter().all(|it| state.image.shards[it].replication_factor == expected)
        );
    }
}

#[test]
fn a_marked_topic_belongs_to_its_restore_until_that_finishes() {
    let (source, mut state) = (with_fees(1, None), formed(1));
    let first = run(&mut state, fees_of(&source, "a", true)).expect("restore");
    run(&mut state, topic("later", 2, 1, None)).expect("create");
    assert_eq!(run(&mut state, fees_of(&source, "a", true)), Ok(first));
    for other in [fees_of(&source, "b", true), fees_of(&source, "a", false)] {
        assert_eq!(refusal(&mut state, other), ErrorCode::RestoreConflict);
    }
    let grow = Command::AddPartitions { topic: NEW, total: 3, rule: RULE, down: BTreeSet::new() };
    assert_eq!(refusal(&mut state, grow.clone()), ErrorCode::TopicRestoring);
    let with_deleted = step(RestoreChange::Finish(vec![NEW, TopicId::from_bytes([8; 16])]));
    assert_eq!(refusal(&mut state, with_deleted), ErrorCode::UnknownTopicId);
    run(&mut state, step(RestoreChange::Finish(vec![NEW]))).expect("finish");
    run(&mut state, grow).expect("grow");
    assert_eq!(refusal(&mut state, fees_of(&source, "a", false)), ErrorCode::TopicExists);
    assert_eq!(refusal(&mut state, fees_of(&source, "a", true)), ErrorCode::RestoreConflict);
    assert_eq!(refusal(&mut state, settings_of(&source).remove(0)), ErrorCode::RestoreConflict);
}

#[test]
fn a_restore_that_skips_damage_continues_a_plain_one_and_no_other_continues_it() {
    for is_whole_cluster in [true, false] {
        let (source, mut state) = (with_fees(1, None), formed(1));
        for losses in [None, Some(1), Some(1)] {
            run(&mut state, salvaged_fees_of(&source, "a", losses, is_whole_cluster))
                .expect("restore");
        }
        for (name, losses) in [("a", None), ("a", Some(2)), ("b", Some(1))] {
            let other = salvaged_fees_of(&source, name, losses, is_whole_cluster);
            assert_eq!(refusal(&mut state, other), ErrorCode::RestoreConflict);
        }
    }
}

#[test]
fn settings_return_in_parts_and_leave_the_entries_of_the_new_cluster() {
    let (mut source, mut state) = (with_fees(3, None), formed(1));
    let [ann, bob] = ["ann", "bob"].map(|it| Principal::user(it).expect("valid"));
    let pattern = crate::TopicPattern::new("court.*").expect("valid");
    let policy = Policy::new(pattern, [Setting::Replication(3), Setting::MinInsync(3)]);
    for command in [
        Command::SetPolicy(policy.expect("valid")),
        Command::ChangeNames(NameChange::SetAlias { name: name("f"), topics: vec![name("fees")] }),
        Command::ChangeNames(NameChange::SetRule(Some("court.*".into()))),
        Command::ChangeAccess(vec![
            Change::SetUser(ann.clone(), BTreeSet::new()),
            Change::SetUser(bob.clone(), BTreeSet::new()),
            Change::SetDisabled(bob.clone(), true),
        ]),
    ] {
        run(&mut source, command).expect("accepted");
    }
    (1..=3).for_each(|id| add_schema(&mut source, id.into(), id));
    let operator = Change::SetUser(ann.clone(), ["admin".into()].into());
    run(&mut state, Command::ChangeAccess(vec![operator])).expect("accepted");
    for _ in 0..2 {
        run(&mut state, fees_of(&source, "a", true)).expect("restore");
        let outcomes: Vec<_> =
            settings_of(&source).into_iter().map(|it| run(&mut state, it)).collect();
        assert_eq!(
            outcomes,
            [vec![], vec!["user ann".to_owned()]].map(|kept| Ok(Outcome::Restored { kept }))
        );
    }
    let (old, new) = (&source.image, &state.image);
    assert!(new.schemas.schemas() == old.schemas.schemas());
    assert_eq!((new.schemas.subjects(), &new.names), (old.schemas.subjects(), &old.names));
    assert_eq!(new.schemas.last_id(), 100_003);
    assert_eq!(new.policies.creation("court.a").replication, Some(1));
    assert!(new.access.users[&bob].is_disabled && new.access.users[&ann].roles.contains("admin"));
}

#[test]
fn a_schema_id_never_gets_another_meaning() {
    let (mut source, mut state) = (with_fees(1, None), formed(1));
    add_schema(&mut source, 1, 1);
    add_schema(&mut state, 1, 9);
    for command in [fees_of(&source, "a", true), settings_of(&source).remove(0)] {
        assert_eq!(refusal(&mut state, command), ErrorCode::RestoreConflict);
    }
}
