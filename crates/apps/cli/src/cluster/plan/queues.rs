//! Computes the changes of queues that a topology file requires.

use std::collections::BTreeMap;

use quipu_client::queue::{NewQueue, Queue};
use quipu_client::{Admin, Result};
use quipu_types::queue::{QueueChange, QueueError, QueueId, QueueSettings, QueueTopic, Queues};

use super::super::topology::{QueueSpec, TopicSpec};
use super::{Change, Plan, Planned, Step, differences};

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
        is_pruned: bool,
    ) -> Result<Vec<Planned>> {
        let Some(specs) = &topic.queues else { return Ok(Vec::new()) };
        let topic = &topic.name;
        let dry_run = admin.queues().validate_only(true);
        let is_new = state != TopicState::Existing;
        let mut present = if is_new { Vec::new() } else { dry_run.list(Some(topic), None).await? };
        let is_compacted = matches!(state, TopicState::New { is_compacted: true });
        let rules = QueueTopic { name: topic, partitions: 0, is_compacted };

        let mut declared = Queues::new();
        for spec in specs {
            let name = format!("{} of {topic}", spec.name);
            let before = present.extract_if(.., |it| it.name == spec.name).next();
            let all = match validate(rules, &mut declared, spec) {
                Ok(settings) => settings.to_map(),
                Err(invalid) => {
                    self.refuse(QUEUE, &name, invalid.to_string());
                    continue;
                }
            };

            if !is_pruned && let Some(before) = &before {
                let own =
                    before.settings.keys().filter(|it| before.settings.get(*it) != all.get(*it));
                self.keep_settings(QUEUE, &name, own, &spec.config);
            }

            let settings = if is_pruned && before.is_some() { all } else { spec.config.clone() };
            let queue = NewQueue { settings, ..NewQueue::new(topic, &spec.name) };
            let planned = |action, details, step| Planned {
                change: Change { kind: QUEUE, name: name.clone(), action, details },
                step,
            };
            if let Some(before) = before {
                let after = dry_run.alter(topic, &spec.name, queue.settings.clone()).await;
                self.take(QUEUE, &name, after, |after| {
                    let details = differences(&before.settings, &after.settings);
                    (!details.is_empty())
                        .then(|| planned("change", details, Step::ChangeQueue(queue)))
                })?;
            } else {
                let valid =
                    if is_new { Ok(()) } else { dry_run.declare(queue.clone()).await.map(drop) };
                let details = differences(&BTreeMap::new(), &spec.config);
                self.take(QUEUE, &name, valid, |()| {
                    Some(planned("create", details, Step::CreateQueue(queue)))
                })?;
            }
        }

        let deletion = |queue: Queue| {
            let name = format!("{} of {topic}", queue.name);
            let change = Change { kind: QUEUE, name, action: "delete", details: Vec::new() };
            Planned { change, step: Step::DeleteQueue(queue) }
        };
        present.retain(|it| quipu_insight::flows::of_queue(topic, &it.name).is_none());
        Ok(present.into_iter().map(deletion).collect())
    }
}

/// Applies the cluster's rules to a queue of the file.
fn validate(
    topic: QueueTopic<'_>,
    declared: &mut Queues,
    spec: &QueueSpec,
) -> std::result::Result<QueueSettings, QueueError> {
    let id = QueueId::new(1);
    let settings = spec.config.clone();
    QueueChange::Declare { id, settings, starts: Vec::new() }.apply(topic, declared, &spec.name)?;
    Ok(declared[&spec.name].settings.clone())
}
