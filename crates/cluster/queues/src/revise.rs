//! The calls with which an operator lists unsettled records, and changes some of them.

use futures::future::try_join_all;
use quipu_delivery::{Delivery, Reply};
use quipu_node::error::RouteError;
use quipu_runtime::Deadline;
use quipu_shard::ControlError;
use quipu_types::queue::{ReviseOutcome, Revision, Selection, UnsettledPage};
use quipu_types::record::Record;
use quipu_types::{Offset, PartitionIndex};

use crate::error::QueueError;
use crate::led::{LedPartition, stable_log, subject};
use crate::queues::{QueueRef, Queues};
use crate::reader::{LOADS_MAX, NO_READ_AHEAD, Reuse};
use crate::runner::Runner;

#[derive(Debug)]
pub struct Revised {
    /// One for each of the first offsets of the revision, and at least one.
    pub outcomes: Vec<ReviseOutcome>,
    /// The records that are locked for the caller, which stores their dead letters.
    pub records: Vec<(Delivery, Record)>,
    /// The size of the records.
    pub bytes: usize,
}

impl Queues {
    /// Lists the unsettled records in a bounded part at the start of a selection.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn list_unsettled(
        &self,
        queue: &QueueRef,
        partition: PartitionIndex,
        selection: &Selection,
        deadline: Deadline,
    ) -> Result<UnsettledPage, QueueError> {
        let (led, record) = self.route(queue, partition, deadline).await?;
        let log = stable_log(&led.handle);
        let now = self.node.cluster_time();
        let listing = led.state().listing(subject(&queue.name, &record), now, log, selection);
        let runner = Runner::new(self, &led.handle, listing.ok_or(RouteError::NotReady)?);
        // Every step of a listing passes at least one record.
        Ok(runner.page(deadline, |_| true).await?.into_page())
    }

    /// Applies a verb to the first offsets of a revision. `bytes_max` bounds the returned records,
    /// except the first. If the call fails after it has locked records, a repeated call takes over
    /// the locks.
    ///
    /// # Errors
    /// [`QueueError`].
    pub async fn revise(
        &self,
        queue: &QueueRef,
        partition: PartitionIndex,
        revision: &Revision,
        bytes_max: usize,
        deadline: Deadline,
    ) -> Result<Revised, QueueError> {
        revision.check()?;
        let (led, record) = self.route(queue, partition, deadline).await?;
        check_stable(&led, *revision.offsets.last().expect("a revision has an offset"))?;

        let clock = &self.node.clock;
        let turn =
            deadline.timeout(clock, led.turn(queue.id)).await.map_err(|_| RouteError::NotReady)?;
        let log = stable_log(&led.handle);
        let reviser = led.state().reviser(subject(&queue.name, &record), log, revision, bytes_max);
        let runner = Runner::new(self, &led.handle, reviser.ok_or(RouteError::NotReady)?);
        let reviser = runner.page(deadline, |_| true).await?;

        let command = reviser.command(self.node.cluster_time(), led.rules(&record.settings));
        let reply = led.propose(command.ok_or(RouteError::NotReady)?, deadline).await?;
        drop(turn);

        match reply {
            Reply::Revised { outcomes, locked } => {
                // The command has taken effect, so a failed read must not claim the opposite.
                let read = deadline.timeout(clock, self.read_locked(&led, locked)).await;
                let records = read
                    .map_err(|_| ControlError::Deadline)?
                    .map_err(|error| QueueError::LockedUnread { reason: error.to_string() })?;
                let bytes =
                    records.iter().map(|(_, record)| quipu_delivery::size(record) as usize).sum();
                Ok(Revised { outcomes, records, bytes })
            }
            Reply::Full => Err(QueueError::Full { offset: revision.offsets[0] }),
            Reply::Stale | Reply::UnknownQueue => Err(RouteError::NotReady.into()),
            Reply::Done | Reply::TooLate | Reply::Received(_) | Reply::Settled(_) => {
                Err(ControlError::Reply.into())
            }
        }
    }

    async fn read_locked(
        &self,
        led: &LedPartition,
        locked: Vec<Delivery>,
    ) -> Result<Vec<(Delivery, Record)>, QueueError> {
        let mut records = Vec::with_capacity(locked.len());
        for deliveries in locked.chunks(LOADS_MAX) {
            let mut reads = Vec::new();
            for delivery in deliveries {
                reads.push(self.read_record(led, delivery.offset));
            }
            records.extend(try_join_all(reads).await?);
        }
        Ok(locked.into_iter().zip(records).collect())
    }

    /// A record that was erased or cannot be decoded is returned empty.
    async fn read_record(&self, led: &LedPartition, offset: Offset) -> Result<Record, QueueError> {
        loop {
            match self.reader.batch(&led.handle, offset, NO_READ_AHEAD, Reuse::Unlikely).await {
                Err(QueueError::Loading { .. }) => {}
                batch => return Ok(batch?.get(offset).unwrap_or_default()),
            }
            self.reader.wait_for_load(led.handle.id(), offset).await;
        }
    }
}

/// Fails unless `offset` is below the end of the records that queues may read.
fn check_stable(led: &LedPartition, offset: Offset) -> Result<(), QueueError> {
    let log = led.handle.progress();
    if offset >= log.high_watermark() {
        return Err(QueueError::out_of_range(offset, log));
    }
    if offset >= led.end() {
        return Err(QueueError::Unstable { offset });
    }
    Ok(())
}
