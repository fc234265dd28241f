//! Withdraws delayed records from all queues of their topic, including later ones.

use std::ops::Range;

use quipu_delivery::{Command, NotCancelled, Reply, Target};
use quipu_node::Known;
use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_runtime::Deadline;
use quipu_shard::{ControlError, Shard};
use quipu_types::queue::TicketHash;
use quipu_types::record::HEADER_BYTES;
use quipu_types::{Offset, PartitionId, TimestampMs};

use crate::error::QueueError;
use crate::led::stable_log;
use crate::queues::Queues;
use crate::runner::Runner;

impl Queues {
    /// Cancels the records with a ticket and a due time, also those that are appended later. It may
    /// be repeated.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn cancel(
        &self,
        partition: PartitionId,
        hash: TicketHash,
        due: TimestampMs,
        deadline: Deadline,
    ) -> Result<(), QueueError> {
        let (shard, handle) = self.route_cancellation(partition, deadline).await?;
        let target = Target::Ticket(hash);
        // Even a late cancellation is proposed, so that an earlier attempt is applied before the
        // check below.
        let command =
            Command::Cancel { now: self.node.cluster_time(), targets: vec![(due, target)] };
        if self.withdraw(&shard, partition, command, deadline).await? {
            return Ok(());
        }

        let log = stable_log(&handle);
        let check = handle.queues().borrow().cancel_check(log, due, target);
        let check = Runner::new(self, &handle, check).page(deadline, |_| false).await?;
        if check.is_cancelled() { Ok(()) } else { Err(QueueError::TicketTooLate) }
    }

    /// Cancels the records at the start of `offsets` that are not due. Returns how many of them are
    /// now cancelled, and the offset at which to continue.
    ///
    /// # Errors
    /// [`QueueError`], also if the range is a single offset that cannot be cancelled.
    pub async fn cancel_range(
        &self,
        partition: PartitionId,
        offsets: Range<Offset>,
        deadline: Deadline,
    ) -> Result<(u64, Option<Offset>), QueueError> {
        let (shard, handle) = self.route_cancellation(partition, deadline).await?;
        // Once a record has become due during the commit, leave out those that may do so again.
        let mut margin_ms = 0;

        loop {
            let log = stable_log(&handle);
            let end = offsets.end.min(handle.progress().high_watermark());
            let start = offsets.start.max(log.log_start());
            let unstable = start.max(log.high_watermark())..end;
            if unstable.contains(&start) {
                return Err(QueueError::Unstable { offset: start });
            }

            let now = self.node.cluster_time();
            let due_after = TimestampMs::new(now.get().saturating_add(margin_ms));
            let job = handle.queues().borrow().cancellation(due_after, log, start..end);
            let job = Runner::new(self, &handle, job)
                .page(deadline, |job| job.resume_at() != Some(start))
                .await?;
            if let Some(command) = job.command()
                && !self.withdraw(&shard, partition, command, deadline).await?
            {
                margin_ms += (self.node.cluster_time().get() - now.get()).max(1);
                continue;
            }

            let offset = offsets.start;
            let cancelled = job.counts().outcome(&offsets, log).map_err(|why| match why {
                NotCancelled::OutOfRange => QueueError::out_of_range(offset, log),
                NotCancelled::TooLate => QueueError::TooLate { offset },
                NotCancelled::NotDelayed => QueueError::NotDelayed { offset },
            })?;
            let first_unstable = (!unstable.is_empty()).then_some(unstable.start);
            return Ok((cancelled, job.resume_at().or(first_unstable)));
        }
    }

    /// Finds a partition that this node leads, whether or not it has queues.
    async fn route_cancellation(
        &self,
        partition: PartitionId,
        deadline: Deadline,
    ) -> Result<(Shard, PartitionHandle), QueueError> {
        let find = |known: &Known| Ok(known.route(partition.topic, partition.index)?);
        let route = self.look_up(deadline, find).await?;
        if !route.topic.queues.is_empty() {
            // This waits for a trusted time.
            self.wait_for_partition(partition, &[], deadline).await?;
        }
        let shard = self.node.led_shard(route.shard)?;
        let handle = route.find(&shard)?;
        Ok((shard, handle))
    }

    /// Proposes a cancellation. Returns false if it is too late.
    async fn withdraw(
        &self,
        shard: &Shard,
        partition: PartitionId,
        command: Command,
        deadline: Deadline,
    ) -> Result<bool, QueueError> {
        // Any publisher can append cancellations, so they need disk space as records do. All other
        // commands must work on a full disk, because settling records lets retention free it.
        let bytes = HEADER_BYTES + command.encode().len();
        self.node.consensus.disk().admit(bytes).map_err(QueueError::StorageFull)?;

        match shard.change_queues(partition, command, deadline).await? {
            Some(Reply::Done) => Ok(true),
            Some(Reply::TooLate) => Ok(false),
            Some(_) => Err(ControlError::Reply.into()),
            None => Err(RouteError::NotReady.into()),
        }
    }
}
