//! Selects records of the audit log, and searches it from the newest record backwards.

use quipu_access::{Action, Permission};
pub use quipu_audit::{InvalidLine, Kind, Line, Outcome, Record};
use quipu_client::Result;
use quipu_types::dead_letters;

use crate::decode::{Decoder, Resolved};
use crate::extent::Extent;
use crate::flows;
use crate::scan::{self, Step};

/// [`details`] shows this many offset ranges of a record.
const RANGES_MAX: usize = 4;

/// Conditions that must all hold. A principal, an action and a target may end with `*`.
#[derive(Default)]
pub struct Selection {
    /// An empty list selects all kinds.
    pub kinds: Vec<String>,
    pub principal: Option<String>,
    /// A permission, its action alone, or the name of a call.
    pub action: Option<String>,
    pub target: Option<String>,
    pub outcome: Option<String>,
    pub subject: Option<Subject>,
    /// Leaves out the housekeeping of flows, and attempts to create a topic that exists.
    pub hides_routine: bool,
    /// Adds the commits that settle dead letters to `kinds`.
    pub includes_settling: bool,
}

/// The owner of a history. Topics, groups and queues may have the same name.
pub enum Subject {
    Topic(String),
    Group(String),
    Queue { topic: String, name: String },
}

/// A record of the topic `__audit`.
pub struct Found {
    pub partition: u32,
    pub offset: u64,
    pub line: Result<Line, InvalidLine>,
}

impl Selection {
    pub fn matches(&self, record: &Record) -> bool {
        (self.has_kind(&record.kind.to_string()) || (self.includes_settling && is_settling(record)))
            && matches_pattern(self.principal.as_deref(), record.principal.as_deref())
            && matches_pattern(self.action.as_deref(), actions(record))
            && matches_pattern(self.target.as_deref(), targets(record))
            && self.outcome.as_ref().is_none_or(|it| *it == record.outcome.to_string())
            && self.subject.as_ref().is_none_or(|it| it.is_in(record))
            && !(self.hides_routine && is_routine(record))
    }

    /// One step of a search, as in [`scan::newest`]. It also returns unreadable lines and the
    /// reports of lost records, because either may stand for a match.
    pub async fn newest(
        &self,
        extent: &mut Extent,
        decoder: &Decoder,
        count: usize,
    ) -> Result<Step<Found>> {
        let select = |stored: &quipu_client::Record, _: &Resolved| {
            let line = self.select(stored.value.as_deref().unwrap_or_default())?;
            Some(Found { partition: stored.partition, offset: stored.offset, line })
        };
        Box::pin(scan::newest_selected(extent, decoder, count, select)).await
    }

    fn select(&self, bytes: &[u8]) -> Option<Result<Line, InvalidLine>> {
        // Most of a log is traffic. A search for changes need not parse and hash it.
        let may_match = |kind: &str| match kind {
            "lost" => true,
            "commit" if self.includes_settling && names_dead_letters(bytes) => true,
            _ => self.has_kind(kind),
        };
        if !stored_kind(bytes).is_none_or(may_match) {
            return None;
        }
        match Line::parse(bytes) {
            Ok(line) if line.record.kind != Kind::Lost && !self.matches(&line.record) => None,
            line => Some(line),
        }
    }

    fn has_kind(&self, kind: &str) -> bool {
        self.kinds.is_empty() || self.kinds.iter().any(|it| it == kind)
    }
}

impl Subject {
    fn is_in(&self, record: &Record) -> bool {
        let operation = record.operation.as_deref().unwrap_or_default();
        match self {
            Self::Topic(name) => topics(record).contains(&name.as_str()),
            Self::Group(name) if record.kind == Kind::Rewind => record.group.as_ref() == Some(name),
            Self::Group(name) => {
                let is_on_groups = operation.ends_with("Group") || operation.ends_with("Offsets");
                is_on_groups && target(record) == Some(name.as_str())
            }
            Self::Queue { topic, name } => {
                operation.ends_with("Queue")
                    && target(record) == Some(name.as_str())
                    && topics(record).contains(&topic.as_str())
            }
        }
    }
}

/// Whether a record stands for a redrive or a discard of dead letters.
pub fn is_settling(record: &Record) -> bool {
    record.kind == Kind::Commit && record.group.as_deref() == Some(dead_letters::GROUP)
}

fn names_dead_letters(line: &[u8]) -> bool {
    str::from_utf8(line).is_ok_and(|it| it.contains(dead_letters::GROUP))
}

fn is_routine(record: &Record) -> bool {
    let name = target(record).unwrap_or_default();
    match (record.operation.as_deref(), record.outcome) {
        (Some("CancelDelayed"), Outcome::Ok) => flows::of_topic(name).is_some(),
        (Some("DeclareQueue"), Outcome::Ok) => {
            topics(record).iter().any(|topic| flows::of_queue(topic, name).is_some())
                && words(record).skip(1).all(is_set_by_flows)
        }
        (Some("CreateTopic"), Outcome::Failed) => error_codes(record).eq(["TOPIC_EXISTS"]),
        _ => false,
    }
}

/// Whether an argument of `DeclareQueue` is a start offset, or a setting that flows use.
fn is_set_by_flows(argument: &str) -> bool {
    argument == "max-deliveries=unlimited"
        || argument.starts_with("types=")
        || argument.starts_with(|it: char| it.is_ascii_digit())
}

/// The code of a failed call, and any imitations of one in its arguments or its message.
fn error_codes(record: &Record) -> impl Iterator<Item = &str> {
    let parts = record.detail.as_deref().unwrap_or_default().split("; ").skip(1);
    parts.filter_map(|it| it.split(':').next()).filter(|it| !it.contains(char::is_lowercase))
}

/// The kind precedes every field whose text a caller chooses.
fn stored_kind(line: &[u8]) -> Option<&str> {
    let (_, rest) = str::from_utf8(line).ok()?.split_once(",\"kind\":\"")?;
    rest.split('"').next()
}

/// The action of a record's permission, such as `delete`.
pub fn action(record: &Record) -> Option<&str> {
    record.action.as_deref()?.split(':').next()
}

/// The name in a record's permission. `None` for an operation on the cluster.
pub fn target(record: &Record) -> Option<&str> {
    record.action.as_deref()?.split_once(':').map(|(_, name)| name)
}

fn actions(record: &Record) -> impl Iterator<Item = &str> {
    [record.action.as_deref(), action(record), record.operation.as_deref()].into_iter().flatten()
}

fn targets(record: &Record) -> Vec<&str> {
    let mut names = topics(record);
    names.extend(target(record));
    names.extend(record.group.as_deref());
    if record.kind == Kind::Access {
        names.extend(words(record));
    }
    names
}

/// The topics in a record's permission and in its arguments.
fn topics(record: &Record) -> Vec<&str> {
    let mut topics = Vec::from_iter(record.topic.as_deref());
    let permission = record.action.as_deref().and_then(|it| it.parse::<Permission>().ok());
    if permission.is_some_and(|it| Action::ON_TOPICS.contains(&it.action)) {
        topics.extend(target(record));
    }
    if record.kind != Kind::Admin {
        return topics;
    }

    // A caller chooses the text of settings and of error messages, so only fixed places count.
    let mut arguments = words(record);
    match record.operation.as_deref().unwrap_or_default() {
        "MovePartitions" => {
            topics.extend(record.detail.as_deref().and_then(|it| it.split('"').nth(1)));
        }
        "StartErasure" => {
            if let Some(names) = arguments.nth(1).and_then(|it| it.strip_prefix("topics=")) {
                topics.extend(names.split(','));
            }
        }
        "ResetOffsets" | "DeleteOffsets" => topics.extend(arguments.map_while(topic_of_partition)),
        operation if operation.ends_with("Queue") => {
            let first = arguments.next().unwrap_or_default();
            topics.extend(first.strip_prefix("topic=").or_else(|| topic_of_partition(first)));
        }
        _ => {}
    }
    topics
}

fn topic_of_partition(word: &str) -> Option<&str> {
    word.split_once('/').map(|(topic, _)| topic)
}

fn words(record: &Record) -> impl Iterator<Item = &str> {
    record.detail.as_deref().unwrap_or_default().split([' ', ';', '"'])
}

/// Whether a value equals the pattern, or starts with the text before the pattern's final `*`.
fn matches_pattern<'v>(pattern: Option<&str>, values: impl IntoIterator<Item = &'v str>) -> bool {
    let Some(pattern) = pattern else { return true };
    values.into_iter().any(|value| match pattern.strip_suffix('*') {
        Some(prefix) => value.starts_with(prefix),
        None => value == pattern,
    })
}

/// The offsets, the origin and the arguments of an operation.
pub fn details(record: &Record) -> Vec<String> {
    let mut parts = Vec::new();
    for range in record.ranges.iter().take(RANGES_MAX) {
        let topic = record.topic.as_deref().unwrap_or("-");
        let last = range.end.saturating_sub(1);
        parts.push(format!("{topic}/{}@{}-{last}", range.partition, range.start));
    }
    if record.ranges.len() > RANGES_MAX {
        parts.push(format!("{} more ranges", record.ranges.len() - RANGES_MAX));
    }

    let labeled = [
        ("count", &record.count.map(|count| count.to_string())),
        ("group", &record.group),
        ("ticket", &record.ticket),
        ("from", &record.address),
        ("claiming", &record.claimed_address),
        ("with", &record.credential.clone().filter(|credential| credential != "none")),
    ];
    for (label, value) in labeled {
        if let Some(value) = value {
            parts.push(format!("{label} {value}"));
        }
    }
    if let Some(detail) = &record.detail {
        parts.push(detail.clone());
    }
    parts
}

#[cfg(test)]
mod tests {
    use quipu_client::TimestampMs;

    use super::*;

    #[test]
    fn a_topic_a_group_and_a_queue_with_one_name_have_their_own_histories() {
        let subjects = [
            Subject::Topic("a".to_owned()),
            Subject::Group("a".to_owned()),
            Subject::Queue { topic: "b".to_owned(), name: "a".to_owned() },
        ];
        for (operation, permission, detail, expected) in [
            ("DeleteTopic", "delete:a", "", [true, false, false]),
            ("DeleteTopic", "delete:a.dlq", "", [false, false, false]),
            ("MovePartitions", "operate", "topic \"a\": shard 2", [true, false, false]),
            ("StartErasure", "delete:b", "keys=1 topics=b,a", [true, false, false]),
            ("ResetOffsets", "reset:a", "b/0=7 a/1=3", [true, true, false]),
            ("AlterTopic", "alter:c", "x topic=a a/0", [false, false, false]),
            ("AlterQueue", "reset:c", "topic=c types=x topic=a a/0", [false, false, false]),
            ("ResetOffsets", "reset:c", "c/0=1; MALFORMED: a/0", [false, false, false]),
            ("DeleteGroup", "forget:a", "", [false, true, false]),
            ("AbortTransaction", "reset:a", "", [false, false, false]),
            ("DeleteQueue", "forget:a", "topic=b; UNKNOWN_QUEUE", [false, false, true]),
            ("ReviseQueue", "reset:a", "b/0 drop 3", [false, false, true]),
            ("ReviseQueue", "reset:a", "c/0 drop 3", [false, false, false]),
        ] {
            let record = Record {
                operation: Some(operation.to_owned()),
                action: Some(permission.to_owned()),
                detail: Some(detail.to_owned()),
                ..Record::new(TimestampMs::new(0), Kind::Admin, Outcome::Ok)
            };
            assert_eq!(subjects.each_ref().map(|it| it.is_in(&record)), expected, "{record:?}");
        }
    }

    #[test]
    fn denials_and_the_changes_of_applications_are_not_routine() {
        for (operation, permission, detail, outcome, expected) in [
            ("CancelDelayed", "publish:flow.a.events", "", Outcome::Ok, true),
            ("CancelDelayed", "publish:flow.a.events", "", Outcome::Denied, false),
            ("CancelDelayed", "publish:a", "", Outcome::Ok, false),
            ("DeclareQueue", "join:flow.a.timer", "topic=flow.a.events", Outcome::Ok, true),
            ("DeclareQueue", "join:flow.a.b", "topic=flow.a.events lock=1h", Outcome::Ok, false),
            ("CreateTopic", "create:a", "{; TOPIC_EXISTS: }; MALFORMED: a", Outcome::Failed, false),
            ("DeclareQueue", "join:b", "topic=flow.a.events", Outcome::Ok, false),
            ("CreateTopic", "create:a", "settings {}; TOPIC_EXISTS: a", Outcome::Failed, true),
            ("CreateTopic", "create:a", "settings {}", Outcome::Failed, false),
        ] {
            let record = Record {
                operation: Some(operation.to_owned()),
                action: Some(permission.to_owned()),
                detail: Some(detail.to_owned()),
                ..Record::new(TimestampMs::new(0), Kind::Admin, outcome)
            };
            assert_eq!(is_routine(&record), expected, "{record:?}");
        }
    }

    #[test]
    fn no_filter_hides_lost_or_unreadable_records() {
        let selection = Selection {
            kinds: vec!["admin".to_owned()],
            principal: Some("ana".to_owned()),
            ..Selection::default()
        };
        let select = |kind: &str| {
            let head = r#""v":1,"chain":"3-1798362000000-9f2c41d0","seq":1,"node":3"#;
            let body = format!(r#""time":"2026-12-27T09:00:01.000Z","kind":"{kind}""#);
            let link = format!(r#""prev":"{0}","hash":"{0}""#, "0".repeat(64));
            selection.select(format!(r#"{{{head},{body},"outcome":"ok",{link}}}"#).as_bytes())
        };

        assert!(select("read").is_none());
        assert!(select("admin").is_none());
        assert!(select("lost").unwrap().is_ok());
        assert!(selection.select(b"damaged").unwrap().is_err());
    }
}
