//! The permissions and audit records of the calls with which an operator lists and changes the
//! records of a queue. Each change needs `reset`, and `subscribe` on the topic.

use quipu_access::Action;
use quipu_queues::{QueueError, QueueRef, Revised};
use quipu_runtime::Deadline;
use quipu_types::limits::{QUEUE_CALL_ITEMS_MAX, QUEUE_RECEIVE_BYTES_MAX};
use quipu_types::queue::{Purge, PurgePreview, Revision, Selection, UnsettledPage, Verb};
use quipu_types::{Offset, PartitionId, PartitionIndex};

use crate::caller::audit::AdminCall;
use crate::caller::{Caller, Rights};
use crate::error::RouteError;
use crate::fetch::{FetchPermit, FetchQuota};

impl Caller {
    /// Lists unsettled records. It reveals their keys, so it needs `subscribe` in addition to any
    /// right on the queue, and is recorded and charged like a fetch.
    pub async fn list_unsettled(
        &self,
        queue: &QueueRef,
        index: PartitionIndex,
        selection: &Selection,
        deadline: Deadline,
    ) -> Result<UnsettledPage, QueueError> {
        self.require_lister(queue).await?;
        selection.check()?;

        let queues = self.broker().queues();
        let page = Box::pin(queues.list_unsettled(queue, index, selection, deadline)).await?;

        self.charge_read([page.read_bytes]);
        let offsets = page.records.iter().map(|record| record.offset);
        self.record_read_offsets(PartitionId::new(queue.topic, index), offsets);
        Ok(page)
    }

    /// Checks the permissions and the form of a revision. Dead-lettering also needs `join`, because
    /// the caller must ack the records.
    pub async fn check_revision(
        &self,
        queue: &QueueRef,
        revision: &Revision,
    ) -> Result<(), QueueError> {
        self.require_queue_operator(queue).await?;
        if revision.verb == Verb::DeadLetter {
            self.require(Action::Join, &queue.name).await.map_err(RouteError::from)?;
        }
        Ok(revision.check()?)
    }

    /// Drops, dead-letters or runs records. Hold the permit until the response has been sent.
    pub async fn revise_queue(
        &self,
        queue: &QueueRef,
        index: PartitionIndex,
        revision: &Revision,
        quota: &FetchQuota,
        deadline: Deadline,
    ) -> Result<(Revised, FetchPermit), QueueError> {
        let revise = move |bytes_max: usize| async move {
            let queues = self.broker().queues();
            let revised =
                Box::pin(queues.revise(queue, index, revision, bytes_max, deadline)).await?;
            Ok::<_, QueueError>((revised.bytes, revised))
        };
        let revising = async move {
            self.check_revision(queue, revision).await?;
            if revision.verb != Verb::DeadLetter {
                // The response has no records.
                let (_, revised) = revise(QUEUE_RECEIVE_BYTES_MAX).await?;
                return Ok::<_, QueueError>((revised, FetchPermit::default()));
            }
            self.read_records(revision.offsets.len(), quota, deadline, revise).await
        };

        let call = self.queue_call("ReviseQueue", queue, index, &revision_text(revision));
        let (revised, permit) = self.audited(call, revising).await?;

        let offsets = revised.records.iter().map(|(delivery, _)| delivery.offset);
        self.record_read_offsets(PartitionId::new(queue.topic, index), offsets);
        Ok((revised, permit))
    }

    /// Replays a partition from `start`. Returns an upper bound of the number of replayed records.
    pub async fn reset_queue(
        &self,
        queue: &QueueRef,
        index: PartitionIndex,
        start: Offset,
        is_validate_only: bool,
        deadline: Deadline,
    ) -> Result<u64, QueueError> {
        let resetting = async {
            self.require_queue_operator(queue).await?;
            self.broker().queues().reset(queue, index, start, is_validate_only, deadline).await
        };
        let call = self.queue_call("ResetQueue", queue, index, &format!("start={start}"));
        self.audited(call.dry_run(is_validate_only), resetting).await
    }

    /// Counts the records that a purge would drop.
    pub async fn preview_purge(
        &self,
        queue: &QueueRef,
        index: PartitionIndex,
        deadline: Deadline,
    ) -> Result<PurgePreview, QueueError> {
        self.require_queue_operator(queue).await?;
        self.broker().queues().preview_purge(queue, index, deadline).await
    }

    /// Drops the unsettled records of a partition.
    pub async fn purge_queue(
        &self,
        queue: &QueueRef,
        index: PartitionIndex,
        purge: Purge,
        deadline: Deadline,
    ) -> Result<(), QueueError> {
        let purging = async {
            self.require_queue_operator(queue).await?;
            self.broker().queues().purge(queue, index, purge, deadline).await
        };
        let arguments = match purge.due_by {
            Some(time) => format!("end={} due-by={}", purge.end, time.get()),
            None => format!("end={} delayed", purge.end),
        };
        self.audited(self.queue_call("PurgeQueue", queue, index, &arguments), purging).await
    }

    async fn require_queue_operator(&self, queue: &QueueRef) -> Result<(), RouteError> {
        self.require(Action::Reset, &queue.name).await?;
        self.require_topic(Action::Subscribe, queue.topic).await
    }

    async fn require_lister(&self, queue: &QueueRef) -> Result<(), RouteError> {
        let may_see = |rights: &Rights<'_>| {
            rights.may_see_group(&queue.name) || rights.may_administer(&queue.name)
        };
        let is_allowed = may_see(&self.rights_for(may_see).await?);
        if !is_allowed {
            // This reports the denial.
            self.require(Action::Join, &queue.name).await?;
        }
        self.require_topic(Action::Subscribe, queue.topic).await
    }

    fn queue_call(
        &self,
        operation: &'static str,
        queue: &QueueRef,
        index: PartitionIndex,
        arguments: &str,
    ) -> AdminCall {
        let partition = PartitionId::new(queue.topic, index);
        let partition = self.partitions_text([(partition, None)].into_iter());
        AdminCall::new(operation, Action::Reset, &queue.name)
            .detail(format!("{partition} {arguments}"))
    }
}

/// A revision as its audit record shows it, such as `drop locked offsets 3 7..20`.
fn revision_text(Revision { verb, offsets, includes_locked }: &Revision) -> String {
    let verb = match verb {
        Verb::Drop => "drop",
        Verb::DeadLetter => "dead-letter",
        Verb::Run => "run",
    };
    let mut parts = vec![verb.to_owned()];
    if *includes_locked {
        parts.push("locked".to_owned());
    }
    parts.push(if offsets.len() == 1 { "offset" } else { "offsets" }.to_owned());

    // The revision has not been checked yet, so it may have any offsets.
    let runs = offsets.chunk_by(|a, b| a.get().checked_add(1) == Some(b.get()));
    for run in runs.take(QUEUE_CALL_ITEMS_MAX) {
        parts.push(match run {
            [first, .., last] => format!("{first}..{}", last.get().saturating_add(1)),
            _ => run[0].to_string(),
        });
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn consecutive_offsets_are_recorded_as_a_range() {
        let offsets = [3, 7, 8, 9].map(Offset::new).to_vec();
        let revision = Revision { verb: Verb::Drop, offsets, includes_locked: true };
        assert_eq!(revision_text(&revision), "drop locked offsets 3 7..10");
    }
}
