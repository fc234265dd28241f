//! Decides which general action makes sense for which kind of topic, group or queue.
//!
//! Pages omit the buttons of the other actions, and [`check`] refuses their addresses. This prevents
//! mistakes. It is not access control, which the nodes enforce.

use axum::http::StatusCode;
use quipu_client::{ErrorCode, TopicDescription, framework};
use quipu_gateway::{Problem, Result};
use quipu_insight::flows;
use quipu_insight::summary::Summary;
use quipu_types::TopicName;
use quipu_types::dead_letters::{GROUP, TOPIC_SUFFIX};

use crate::viewer::Viewer;

/// The suffix that turns the name of a store into the name of the store with its snapshots.
pub(crate) const SNAPSHOTS_SUFFIX: &str = ".snapshots";
/// The prefix of the stores in which rules keep the ticks of their schedules.
pub(crate) const SCHEDULES_PREFIX: &str = "schedule.";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// Also "Publish similar".
    Publish,
    /// Be the target of a replay.
    CopyInto,
    Replay,
    /// Receive the event of a dead letter again.
    Redrive,
    EditAndRedrive,
    CreateQueue,
    Alter,
    AddPartitions,
    Trim,
    Delete,
    Reset,
    /// Run, drop, dead-letter, cancel or purge the records of a queue.
    Revise,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Plain,
    Compacted,
    DeadLetters,
    Store,
    Snapshots,
    /// The events or the definitions of a flow.
    Flow,
    Schedules,
    Internal,
    /// The group or the queue of an application.
    Reader,
    /// The group whose positions record which dead letters are settled.
    SettledLetters,
    FlowQueue,
}

impl Kind {
    /// If the topic cannot be looked up, its name decides. The action then reports the error.
    pub(crate) async fn of_topic(viewer: &Viewer, name: &str) -> Self {
        let Ok(topic) = Box::pin(framework::current_topic(viewer.client(), name)).await else {
            return Self::Plain.named(name);
        };
        let name = topic.name();
        let summary = Box::pin(Summary::named(viewer.client(), &[name.to_owned()], &[])).await;
        if summary.is_ok_and(|it| has_letters(&it, name)) {
            return Self::DeadLetters;
        }
        Self::of_settings(topic.is_store, topic.requires_keys).named(name)
    }

    pub(crate) fn of_described(topic: &TopicDescription, summary: &Summary) -> Self {
        if has_letters(summary, &topic.name) {
            return Self::DeadLetters;
        }
        let is_compacted = topic
            .config
            .iter()
            .any(|it| it.key == "cleanup-policy" && it.value.contains("compact"));
        Self::of_settings(topic.is_store(), is_compacted).named(&topic.name)
    }

    pub(crate) fn of_group(name: &str) -> Self {
        if name == GROUP { Self::SettledLetters } else { Self::Reader }
    }

    pub(crate) fn of_queue(topic: &str, name: &str) -> Self {
        if flows::of_queue(topic, name).is_some() { Self::FlowQueue } else { Self::Reader }
    }

    const fn of_settings(is_store: bool, is_compacted: bool) -> Self {
        match (is_store, is_compacted) {
            (true, _) => Self::Store,
            (false, true) => Self::Compacted,
            (false, false) => Self::Plain,
        }
    }

    /// Refines the kind that a topic has by its settings.
    fn named(self, name: &str) -> Self {
        if name == TopicName::AUDIT {
            Self::Internal
        } else if name.ends_with(TOPIC_SUFFIX) {
            Self::DeadLetters
        } else if flows::of_topic(name).is_some() {
            Self::Flow
        } else if self == Self::Store && name.ends_with(SNAPSHOTS_SUFFIX) {
            Self::Snapshots
        } else if self == Self::Store && name.starts_with(SCHEDULES_PREFIX) {
            Self::Schedules
        } else {
            self
        }
    }

    pub(crate) fn allows(self, action: Action) -> bool {
        self.objection(action).is_none()
    }

    /// Why the action would do the wrong thing, and what to do instead.
    pub(crate) fn objection(self, action: Action) -> Option<&'static str> {
        use Action::{
            AddPartitions, Alter, CopyInto, CreateQueue, EditAndRedrive, Publish, Redrive, Replay,
            Reset, Revise, Trim,
        };
        let is_store = matches!(self, Self::Store | Self::Snapshots | Self::Flow | Self::Schedules);

        Some(match (self, action) {
            (Self::Internal, _) if action != Replay => "only the nodes change an internal topic",
            (Self::DeadLetters, Publish | CopyInto | EditAndRedrive) => {
                "this would create another dead letter: use Edit and redrive on the first one"
            }
            (Self::DeadLetters, Replay) => "copied dead letters would stay open: use Redrive",
            (Self::Compacted, Redrive | EditAndRedrive) => {
                "in a compacted topic, an old event would replace the newest one of its key: \
                 publish the current value"
            }
            (Self::Compacted, CreateQueue) => "a compacted topic cannot have queues: use a group",
            (Self::Snapshots, Publish | CreateQueue) => {
                "snapshots are derived from the events of their store: use that store"
            }
            (Self::Schedules, Publish | Trim) => {
                "rules continue from the last tick in this store: change the file of the rules"
            }
            (Self::Flow, Publish | Trim) | (Self::FlowQueue, Alter | Reset | Revise) => {
                "a flow manages its own events and tasks: use the buttons of its instances"
            }
            (_, CopyInto | EditAndRedrive) if is_store => {
                "a store's events cannot be replaced or copied in: append an event to the stream"
            }
            (_, AddPartitions) if is_store => "the partitions of a store are fixed at its creation",
            (Self::SettledLetters, _) => {
                "this group records which dead letters are settled: use Redrive or Discard"
            }
            _ => return None,
        })
    }
}

fn has_letters(summary: &Summary, topic: &str) -> bool {
    summary.topics.get(topic).is_some_and(|it| it.dead_letters.is_some())
}

/// Refuses the requested change if it makes no sense for its topic, group or queue.
pub(crate) async fn check(viewer: &Viewer) -> Result<()> {
    let segments = Vec::from_iter(viewer.path.split('/'));
    let ["", section, _, verb] = segments[..] else { return Ok(()) };
    let action = match verb {
        "publish" => Action::Publish,
        // A copy in progress has been checked at its preview.
        "replay" if !viewer.has("start") => Action::Replay,
        "create-queue" => Action::CreateQueue,
        "alter" | "set" => Action::Alter,
        "add-partitions" => Action::AddPartitions,
        "trim" | "delete-records" => Action::Trim,
        "delete" => Action::Delete,
        "reset" => Action::Reset,
        "run" | "drop" | "dead-letter" | "cancel" | "purge" => Action::Revise,
        _ => return Ok(()),
    };
    let kind = match section {
        "topics" => Kind::of_topic(viewer, &viewer.name).await,
        "groups" => Kind::of_group(&viewer.name),
        "queues" => Kind::of_queue(&viewer.text("topic"), &viewer.name),
        _ => return Ok(()),
    };

    match kind.objection(action) {
        Some(why) => Err(Problem::new(ErrorCode::Malformed, why).status(StatusCode::CONFLICT)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::Action::*;
    use super::*;

    #[test]
    fn each_kind_allows_only_the_actions_that_make_sense_for_it() {
        let marks = |kind: Kind, actions: &[Action]| {
            String::from_iter(actions.iter().map(|it| if kind.allows(*it) { 'x' } else { '-' }))
        };
        let on_events = [Publish, CopyInto, Replay, Redrive, EditAndRedrive];
        let on_topics = [CreateQueue, Alter, AddPartitions, Trim, Delete];
        for (by_settings, name, expected) in [
            (Kind::Plain, "fees", ["xxxxx", "xxxxx"]),
            (Kind::Plain, "camera.snapshots", ["xxxxx", "xxxxx"]),
            (Kind::Compacted, "rates", ["xxx--", "-xxxx"]),
            (Kind::Plain, "fees.dlq", ["---x-", "xxxxx"]),
            (Kind::Plain, "flow.pay.events.dlq", ["---x-", "xxxxx"]),
            (Kind::Store, "stock", ["x-xx-", "xx-xx"]),
            (Kind::Store, "stock.snapshots", ["--xx-", "-x-xx"]),
            (Kind::Store, "flow.pay.events", ["--xx-", "xx--x"]),
            (Kind::Store, "flow.pay.definition", ["--xx-", "xx--x"]),
            (Kind::Store, "schedule.office", ["--xx-", "xx--x"]),
            (Kind::Plain, "__audit", ["--x--", "-----"]),
        ] {
            let kind = by_settings.named(name);
            assert_eq!([marks(kind, &on_events), marks(kind, &on_topics)], expected, "{name}");
        }

        for (kind, expected) in [
            (Kind::of_group("billing"), "xxxx"),
            (Kind::of_group(GROUP), "----"),
            (Kind::of_queue("flow.pay.events", "report"), "xxxx"),
            (Kind::of_queue("flow.pay.events", "flow.pay.charge"), "---x"),
        ] {
            assert_eq!(marks(kind, &[Alter, Reset, Revise, Delete]), expected, "{kind:?}");
        }
    }
}
