//! Computes the changes of queues that a topology file requires.

use std::collections::BTreeMap;

use quipu_client::queue::{NewQueue, Queue};
use quipu_client::{Admin, Result};
use quipu_types::queue::{QueueChange, QueueError, QueueId, QueueSettings, QueueTopic, Queues};

use super::super::topology::{QueueSpec, TopicSpec};
use super::{Action, Change, Plan, Planned, Step, Undeclared, differences};

const QUEUE: &str = "queue";

/// Whether the topic of a queue exists before the plan is applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TopicState {
    Existing,
    /// The cluster has no dry run for the queues of a new topic.
    New {
        is_compacted: bool,
    },
}

impl Plan {
    /// Adds the changes of a topic's queues, unless the file has no list of them. Returns the
    /// deletions of a pruning.
    pub(super) async fn compare_queues(
        &mut self,
        admin: &Admin,
        topic: &TopicSpec,
        state: TopicState,
        undeclared: Undeclared,
    ) -> Result<Vec<Planned>> {
        let Some(specs) = &topic.queues else { return Ok(Vec::new()) };
        let topic = &topic.name;
        let dry_run = admin.queues().validate_only(true);
        let is_new = state != TopicState::Existing;
        let mut present = if is_new { Vec::new() } else { dry_run.list(Some(topic), None).await? };
        let is_compacted = matches!(state, TopicState::New { is_compacted: true });
        // Only the settings are validated here, so there are no partitions and no start offsets.
        let queue_topic = QueueTopic { name: topic, partitions: 0, is_compacted };

        let mut declared = Queues::new();
        for spec in specs {
            let name = format!("{} of {topic}", spec.name);
            let before = present.extract_if(.., |it| it.name == spec.name).next();
            let with_defaults = match validate(queue_topic, &mut declared, spec) {
                Ok(settings) => settings.to_map(),
                Err(invalid) => {
                    self.refuse(QUEUE, &name, invalid.to_string());
                    continue;
                }
            };

            if undeclared == Undeclared::Keep
                && let Some(before) = &before
            {
                let differing_keys = before
                    .settings
                    .keys()
                    .filter(|it| before.settings.get(*it) != with_defaults.get(*it));
                self.keep_settings(QUEUE, &name, differing_keys, &spec.config);
            }

            let settings = if undeclared == Undeclared::Prune && before.is_some() {
                with_defaults
            } else {
                spec.config.clone()
            };
            let queue =
                NewQueue { settings, may_recreate: true, ..NewQueue::new(topic, &spec.name) };
            let planned = |action, details, step| Planned {
                change: Change { kind: QUEUE, name: name.clone(), action, details },
                step,
            };
            if let Some(before) = before {
                let after = dry_run.alter(topic, &spec.name, queue.settings.clone()).await;
                self.add_preview(QUEUE, &name, after, |after| {
                    let details = differences(&before.settings, &after.settings);
                    if details.is_empty() {
                        return None;
                    }
                    Some(planned(Action::Change, details, Step::ChangeQueue(queue)))
                })?;
            } else {
                let preview =
                    if is_new { Ok(()) } else { dry_run.declare(queue.clone()).await.map(drop) };
                let details = differences(&BTreeMap::new(), &spec.config);
                self.add_preview(QUEUE, &name, preview, |()| {
                    Some(planned(Action::Create, details, Step::CreateQueue(queue)))
                })?;
            }
        }

        present.retain(|it| quipu_insight::flows::of_queue(topic, &it.name).is_none());
        Ok(present.into_iter().map(|queue| queue_deletion(topic, queue)).collect())
    }
}

fn queue_deletion(topic: &str, queue: Queue) -> Planned {
    let name = format!("{} of {topic}", queue.name);
    let change = Change { kind: QUEUE, name, action: Action::Delete, details: Vec::new() };
    Planned { change, step: Step::DeleteQueue(queue) }
}

/// Applies the cluster's rules to a queue of the file.
fn validate(
    topic: QueueTopic<'_>,
    declared: &mut Queues,
    spec: &QueueSpec,
) -> std::result::Result<QueueSettings, QueueError> {
    // Any id will do, because `declared` is never sent to the cluster.
    let id = QueueId::new(1);
    let settings = spec.config.clone();
    let change = QueueChange::Declare { id, settings, starts: Vec::new(), may_recreate: true };
    change.apply(topic, declared, &mut Vec::new(), &spec.name)?;
    Ok(declared[&spec.name].settings.clone())
}
