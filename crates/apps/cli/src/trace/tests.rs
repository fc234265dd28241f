use std::collections::BTreeMap;

use quipu_client::{FoundEvent, Record, RecordHeader, TimestampMs, TopicPartition};
use quipu_types::dead_letters::Settled;
use quipu_types::queue::Handling;

use super::*;
use crate::exit::{INCOMPLETE, NOT_FOUND, UNAVAILABLE, USAGE, code_of};

/// An event in `fees/0`, whose type is its id and whose time is its offset.
fn event(offset: u32, id: &str, cause: Option<&str>) -> FoundEvent {
    FoundEvent {
        record: Record {
            topic: "fees".into(),
            partition: 0,
            offset: offset.into(),
            timestamp: TimestampMs::new(offset.into()),
            key: None,
            value: None,
            headers: Vec::new(),
            is_in_store: false,
        },
        id: id.to_owned(),
        correlation_id: "C-1".to_owned(),
        causation_id: cause.map(str::to_owned),
        source: None,
        event_type: Some(id.to_owned()),
    }
}

fn with_headers(mut event: FoundEvent, headers: &[(&str, &str)]) -> FoundEvent {
    let header =
        |(key, value): &(&str, &str)| RecordHeader::new(*key, Some((*value).to_owned().into()));
    event.record.headers = headers.iter().map(header).collect();
    event
}

/// The dead letter at `fees.dlq/0@9` of the event `a` at `fees/0@0`.
fn dead_letter(group: &str) -> FoundEvent {
    let origin = [("quipu-dlq-topic", "fees"), ("quipu-dlq-partition", "0")];
    let rest = [("quipu-dlq-offset", "0"), ("quipu-dlq-group", group)];
    let mut letter = with_headers(event(9, "a", None), &[origin, rest].concat());
    letter.record.topic = "fees.dlq".into();
    letter
}

fn query() -> Query {
    Query { key: SearchKey::CorrelationId("C-1".into()), since: None, topics: vec![], limit: 5 }
}

/// A complete search. The group `ahead` has committed offset 1, and `behind` offset 0.
fn findings(events: Vec<FoundEvent>) -> Findings {
    let group = |(name, offset): (&str, u64)| (name.to_owned(), BTreeMap::from([(0, offset)]));
    let groups = [("ahead", 1), ("behind", 0), ("failing", 1)].map(group).into();
    let dead_letters = TopicPartition::new("fees.dlq", 0);
    Findings {
        events,
        readers: [("fees".to_owned(), groups)].into(),
        dead_letters: Some([(dead_letters.clone(), Settled::new(0, ""))].into()),
        searched: [dead_letters].into(),
        ..Findings::default()
    }
}

/// The table's rows, with only these columns.
fn rows(findings: Findings, columns: &[usize]) -> Vec<String> {
    let line = |event: &trace::Event| {
        let row = show::row(event, show::IdColumn::EventId);
        Vec::from_iter(columns.iter().map(|at| row[*at].as_str())).join(" ").trim_end().to_owned()
    };
    Report::new(&query(), findings).events.iter().map(line).collect()
}

/// The type and the note of each row, for events that are given as id and cause.
fn tree_of(events: &[(&str, Option<&str>)]) -> Vec<String> {
    let events = events.iter().zip(0..).map(|((id, cause), at)| event(at, id, *cause));
    rows(findings(events.collect()), &[2, 6])
}

#[test]
fn an_event_is_shown_below_its_cause_even_if_its_clock_is_behind() {
    let tree = tree_of(&[("d", Some("b")), ("a", None), ("b", Some("a")), ("c", Some("a"))]);
    assert_eq!(tree, ["a", "└ b", "  └ d", "└ c"]);
}

#[test]
fn an_event_whose_cause_is_missing_starts_its_own_tree() {
    let tree = tree_of(&[("a", None), ("c", Some("b")), ("d", Some("c"))]);
    assert_eq!(tree, ["a", "c cause b not found", "└ d"]);
}

#[test]
fn each_event_of_a_cycle_is_shown_once() {
    let tree = tree_of(&[("x", Some("b")), ("a", Some("b")), ("b", Some("a")), ("s", Some("s"))]);
    assert_eq!(tree, ["b cycle: caused by a", "└ x", "└ a", "s cycle: caused by s"]);
}

#[test]
fn the_effects_of_a_repeated_id_are_shown_once() {
    let tree = tree_of(&[("a", None), ("b", Some("a")), ("a", Some("b")), ("b", Some("a"))]);
    assert_eq!(tree, ["a", "a repeated id", "└ b", "└ b repeated id"]);
}

#[test]
fn a_long_chain_needs_no_deep_stack_and_no_long_lines() {
    let link = |at: u32| event(at, &(at + 1).to_string(), Some(&at.to_string()));
    let shown = rows(findings((0..10_000).map(link).collect()), &[2]);
    assert_eq!((shown.len(), shown[9_999].trim_start()), (10_000, "└ (9999) 10000"));
    assert!(shown.iter().all(|line| line.len() < 50));
}

#[test]
fn each_group_has_handled_the_event_waits_for_it_or_has_a_dead_letter() {
    let redriven = [("quipu-redrive-origin", "fees/0@0"), ("quipu-redrive-group", "failing")];
    let redriven = with_headers(event(10, "a", None), &redriven);
    let found = findings(vec![dead_letter("failing"), redriven, event(0, "a", None)]);
    let first = "fees/0@0 failing: dead letter fees.dlq/0@9\nbehind: waiting\nahead: handled";
    assert_eq!(rows(found, &[3, 5, 6]), [first, "fees/0@10 failing: waiting redriven"]);
}

#[test]
fn an_event_is_not_called_handled_if_its_dead_letters_were_not_searched() {
    let states = |unsearched: &str| {
        let mut found = findings(vec![event(0, "a", None)]);
        found.visible = ["fees", "fines"].map(String::from).into();
        let partition = TopicPartition::new(unsearched, 1);
        found.dead_letters.as_mut().unwrap().insert(partition, Settled::default());
        rows(found, &[5]).remove(0)
    };
    for topic in ["fees.dlq", "shared.dlq", "failures"] {
        assert!(states(topic).contains("ahead: committed"), "{topic}");
    }
    assert!(states("fines.dlq").contains("ahead: handled"));
}

#[test]
fn a_dead_letter_of_another_topic_does_not_change_the_state_of_an_event() {
    let mut forged = dead_letter("ahead");
    forged.record.topic = "fines.dlq".into();
    let mut found = findings(vec![event(0, "a", None), forged]);
    found.visible = ["fees", "fines"].map(String::from).into();
    assert!(rows(found, &[5])[0].contains("ahead: handled"));
}

#[test]
fn a_record_outside_the_dead_letter_topics_does_not_change_the_state_of_an_event() {
    let mut forged = dead_letter("ahead");
    forged.record.topic = "fines".into();
    assert!(rows(findings(vec![event(0, "a", None), forged]), &[5])[0].contains("ahead: handled"));
}

#[test]
fn a_dead_letter_that_any_publisher_could_have_written_is_marked() {
    let mut letter = dead_letter("ahead");
    letter.record.topic = "failures".into();
    let mut found = findings(vec![event(0, "a", None), letter]);
    let partition = TopicPartition::new("failures", 0);
    found.dead_letters.as_mut().unwrap().insert(partition, Settled::default());
    let groups = rows(found, &[5]).remove(0);
    assert!(groups.contains("ahead: dead letter failures/0@9 (unverified)"), "{groups}");
}

#[test]
fn a_dead_letter_whose_event_was_not_found_is_shown_unless_another_topic_was_selected() {
    let found = || findings(vec![dead_letter("failing")]);
    assert_eq!(rows(found(), &[3, 6]), ["fees.dlq/0@9 dead letter of fees/0@0"]);
    for (topic, count) in [("fees", 1), ("fees.dlq", 1), ("fines", 0)] {
        let query = Query { topics: vec![topic.to_owned()], ..query() };
        assert_eq!(Report::new(&query, found()).events.len(), count, "{topic}");
    }
}

#[test]
fn an_event_lists_a_bounded_number_of_groups_with_the_waiting_ones_first() {
    let mut found = findings(vec![event(0, "a", None)]);
    let done = |n| (format!("a{n}"), BTreeMap::from([(0, 1)]));
    found.readers.get_mut("fees").unwrap().extend((0..100).map(done));
    let groups = rows(found, &[5]).remove(0);
    assert!(
        groups.starts_with("behind: waiting\n") && groups.ends_with("\nand 83 more"),
        "{groups}"
    );
}

#[test]
fn control_characters_are_escaped_in_tables_and_in_json() {
    let hostile = "é\u{1b}[2J\r\n\u{7f}\u{9b}\u{202e}\u{e0001}";
    let mut first = event(0, hostile, Some(&hostile.repeat(40)));
    first.source = Some(hostile.to_owned());
    let mut found = findings(vec![first, dead_letter(hostile)]);
    found.readers.clear();
    found.add_problem(hostile.to_owned(), hostile);
    let report = Report::new(&query(), found);
    let is_harmless = |it: char| matches!(it, ' '..='~' | 'é' | '…');
    let shown = [show::row(&report.events[0], show::IdColumn::EventId), show::summary(&report)]
        .concat()
        .concat();
    assert!(shown.chars().all(is_harmless) && shown.contains(r"é\u001b[2J\r\n"), "{shown:?}");
    let json = serde_json::to_string_pretty(&report).unwrap();
    let json = crate::escape::escaped_lines(&json);
    assert!(json.lines().all(|line| line.chars().all(is_harmless)), "{json:?}");
    let parsed: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(parsed["events"][0]["id"], hostile);
}

#[test]
fn an_incomplete_search_is_never_reported_as_not_found() {
    let code = |change: fn(&mut Findings)| {
        let mut found = findings(Vec::new());
        change(&mut found);
        let report = Report::new(&query(), found);
        (show::outcome(&query(), &report, false).err().map(|it| code_of(&it)), report.is_complete)
    };
    assert_eq!(code(|_| ()), (Some(NOT_FOUND), true));
    assert_eq!(code(|it| it.events.push(event(0, "a", None))), (None, true));
    assert_eq!(code(|it| it.add_problem("fees/0".into(), "no leader")), (Some(UNAVAILABLE), false));
    assert_eq!(code(|it| it.hidden_offsets = 1), (Some(INCOMPLETE), false));
    assert_eq!(code(|it| it.stop = Some(Stop::Limit)), (Some(INCOMPLETE), false));
    assert_eq!(code(|it| it.stop = Some(Stop::Interrupted)), (Some(INCOMPLETE), false));
}

#[test]
fn an_invalid_id_is_a_usage_error() {
    let error = check_id("x".repeat(1 << 20)).unwrap_err();
    assert_eq!(error.to_string(), "the id has 1048576 bytes; an id has 1 to 512");
    assert_eq!(code_of(&check_id(String::new()).unwrap_err()), USAGE);
}

#[test]
fn a_later_unverified_dead_letter_does_not_hide_a_verified_one() {
    let mut forged = dead_letter("failing");
    forged.record.topic = "failures".into();
    forged.record.timestamp = TimestampMs::new(1_000);
    let mut found = findings(vec![event(0, "a", None), dead_letter("failing"), forged]);
    let partition = TopicPartition::new("failures", 0);
    found.dead_letters.as_mut().unwrap().insert(partition, Settled::default());

    let groups = rows(found, &[5]).remove(0);

    assert!(groups.contains("failing: dead letter fees.dlq/0@9"), "{groups}");
}

#[test]
fn a_queue_with_the_name_of_a_group_does_not_hide_the_failure_of_that_group() {
    use trace::State::{Committed, DeadLetter, Handled, Waiting};

    for (handling, queue_state, group_state) in [
        (Handling::Handled, Handled, DeadLetter),
        (Handling::Pending, Waiting, DeadLetter),
        (Handling::NotHandled, DeadLetter, Committed),
        (Handling::Unknown, DeadLetter, Committed),
    ] {
        let original = event(0, "a", None);
        let location = trace::Location::of(&original.record);
        let mut found = findings(vec![original, dead_letter("failing")]);
        found.queues.insert(location, vec![("failing".to_owned(), handling)]);

        let groups = Report::new(&query(), found).events.remove(0).groups;

        let queue = groups.iter().find(|it| it.is_queue).unwrap();
        let group = groups.iter().find(|it| it.group == "failing" && !it.is_queue).unwrap();
        assert_eq!((queue.state, group.state), (queue_state, group_state));
    }
}
