//! Performs a plan: restores topics, settings, batches and positions. Topics are marked as being
//! restored, and are not served, until the last step removes the marks.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quipu_proto::v1;
use quipu_proto::v1::restore_request::Step;
use quipu_types::abridged;

use super::error::RestoreError;
use super::partition::Transfer;
use super::plan::{Plan, Scope};
use super::steps::{CALLS_MAX, run_stage};
use crate::error::{Observer, Result};

/// Maximum number of group positions in one request. They fit even if each has the longest allowed
/// metadata string.
const POSITIONS_MAX: usize = 500;

impl Plan {
    /// Restores. If it fails or its future is dropped, either all topics are complete or none is
    /// served, and a new plan continues.
    pub async fn run(&mut self, observer: &dyn Observer) -> Result<(), RestoreError> {
        observer.progress(0, self.bytes());
        let topic_ids: Vec<_> = stream::iter(&self.topics)
            .map(|topic| topic.step(&self.request.scope))
            .map(|step| self.steps.create(step))
            .buffered(CALLS_MAX)
            .map_ok(|it| it.topic_id)
            .try_collect()
            .await?;

        if self.request.scope == Scope::Cluster {
            self.restore_settings(observer).await?;
            self.update_retention().await?;
        }

        let gap = Transfer::new(self, observer).run(&topic_ids).await?;
        self.offset_gap = gap;
        self.restore_positions(&topic_ids, observer).await?;

        observer.stage("opening topics");
        observer.progress(0, topic_ids.len() as u64);
        self.steps.send(Step::Finish(v1::RestoreFinish { topic_ids })).await?;
        Ok(())
    }

    async fn restore_settings(&mut self, observer: &dyn Observer) -> Result<()> {
        let mut kept_settings = Vec::new();
        for part in &self.manifest.settings {
            let part = part.clone().into();
            let valid_tokens = self.manifest.valid_tokens.clone();
            let step = Step::Settings(v1::RestoreSettings { part, valid_tokens });
            kept_settings.extend(self.steps.send(step).await?.kept);
        }

        if !kept_settings.is_empty() {
            let warning = format!(
                "the cluster keeps its own {}; the backup differs",
                abridged(kept_settings)
            );
            observer.warn(&warning);
            self.warnings.push(warning);
        }
        Ok(())
    }

    /// A policy that the cluster already had can give a topic another retention than was planned.
    async fn update_retention(&mut self) -> Result<(), RestoreError> {
        let marked_topics = self.steps.marked_topics().await?.into_iter();
        let retentions: BTreeMap<_, _> =
            marked_topics.map(|it| (it.name, it.retention_ms)).collect();
        for topic in &mut self.topics {
            let Some(&current_ms) = retentions.get(&topic.name) else { continue };
            topic.choose_retention(current_ms, &self.request, self.now);
            if topic.retention_ms != current_ms {
                self.steps.create(topic.step(&self.request.scope)).await?;
            }
        }
        self.check_retention()
    }

    async fn restore_positions(&self, topic_ids: &[Bytes], observer: &dyn Observer) -> Result<()> {
        let mut groups = BTreeMap::<&str, Vec<_>>::new();
        for (topic, topic_id) in self.topics.iter().zip(topic_ids) {
            for (partition, saved) in (0..).zip(&topic.saved.partitions) {
                for position in &saved.positions {
                    // An idle group would otherwise seem to lose data when retention deletes the gap.
                    let (offset, epoch) = if self.offset_gap > 0 && position.offset == saved.end {
                        (saved.end.plus(self.offset_gap), saved.leader_epoch)
                    } else {
                        (position.offset, position.leader_epoch)
                    };
                    groups.entry(&position.group).or_default().push(v1::CommitOffset {
                        topic_id: topic_id.clone(),
                        partition,
                        offset: offset.get(),
                        leader_epoch: epoch.get(),
                        metadata: position.metadata.clone(),
                    });
                }
            }
        }

        let total = groups.len();
        let calls = stream::iter(groups).map(|(group, positions)| async move {
            for offsets in positions.chunks(POSITIONS_MAX) {
                let group = group.to_owned();
                let offsets = offsets.to_vec();
                self.steps.send(Step::Positions(v1::RestorePositions { group, offsets })).await?;
            }
            Ok(())
        });
        run_stage(observer, "restoring groups", total, calls).await
    }
}
