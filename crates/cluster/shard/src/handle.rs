//! The handle through which callers append, send control commands and look up partitions.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quipu_consensus::RaftGroup;
use quipu_partition::PartitionHandle;
use quipu_partition::archive::{ArchiveRefused, Section};
use quipu_runtime::{Clock, Deadline, TaskGroup};
use quipu_types::limits::{BATCH_BYTES_MAX, SHARD_QUEUE_BYTES_MAX};
use quipu_types::record::{TimestampType, ValidatedBatch};
use quipu_types::{Acks, LeaderEpoch, MoveId, Offset, PartitionId, ShardId};
use tokio::sync::{RwLock, Semaphore, oneshot};

use crate::append::{AppendError, AppendFuture, AppendRequest, Appended};
use crate::bundle::{Command, PartitionControl};
use crate::bundler::{AppendWaiter, Responder, Waiter, Waiting, not_leader};
use crate::control::{ControlError, control_at};
use crate::groups::GroupTable;
use crate::metrics::ShardMetrics;
use crate::ownership::Ownership;
use crate::queue::{Permit, PushError, Queue};
use crate::replication::{ProposerRole, RaftReplication, Replication};
use crate::reply::Outcome;
use crate::response;
use crate::snapshot_progress::SnapshotProgress;
use crate::table::{CheckpointDebt, HostedPartition, PartitionTable};

pub(crate) mod open;

/// A permit counts in units of this many bytes.
const PERMIT_UNIT_BYTES: usize = 1 << 10;
/// Hard limit on the queue, for callers without a permit. Callers with permits stay below it.
const QUEUE_BYTES_HARD_MAX: usize = 2 * SHARD_QUEUE_BYTES_MAX;

/// A handle to one shard's replica on this node. Cheap to clone.
#[derive(Clone)]
pub struct Shard {
    inner: Arc<Inner>,
}

struct Inner {
    shard: ShardId,
    group: RaftGroup,
    replication: Arc<RaftReplication>,
    table: Arc<PartitionTable>,
    groups: Arc<GroupTable>,
    queue: Arc<Queue<Waiting>>,
    capacity: Arc<Semaphore>,
    proposing: Arc<RwLock<()>>,
    debt: Arc<CheckpointDebt>,
    metrics: ShardMetrics,
    clock: Clock,
    tasks: TaskGroup,
    /// Held while a member is added to the Raft group, or while its membership must not change.
    joining: tokio::sync::Mutex<()>,
}

impl Shard {
    /// Appends one batch; it is in the queue when this returns.
    ///
    /// - Order: batches of one partition are applied in call order.
    /// - The request's deadline limits how long the caller waits. The append may still happen after
    ///   it.
    /// - Dropping the future does not cancel the append.
    ///
    /// # Errors
    /// [`AppendError`], through the future. Its `effect` reports whether the batch may be stored.
    #[must_use = "the future carries the acknowledgement"]
    pub fn append(&self, request: AppendRequest) -> AppendFuture {
        self.append_admitted(request, None)
    }

    /// Like [`Self::append`], with capacity reserved earlier by [`Self::admit`]. The permit is
    /// released when the append completes, even if the future was dropped long before.
    #[must_use = "the future carries the acknowledgement"]
    pub fn append_admitted(&self, request: AppendRequest, permit: Option<Permit>) -> AppendFuture {
        match self.enqueue(request, permit) {
            Ok(future) => future,
            Err(error) => {
                self.inner.metrics.refused.increment(1);
                AppendFuture::ready(Err(error))
            }
        }
    }

    fn enqueue(
        &self,
        request: AppendRequest,
        permit: Option<Permit>,
    ) -> Result<AppendFuture, AppendError> {
        let AppendRequest { partition, batch, check, acks, min_insync, deadline, begun } = request;
        let bytes = batch.bytes().len();
        if bytes > BATCH_BYTES_MAX {
            return Err(AppendError::TooLarge { bytes, limit: BATCH_BYTES_MAX });
        }

        let progress = self.inner.table.progress(partition);
        match self.inner.replication.proposer_role() {
            ProposerRole::Follower { leader } => {
                return Err(not_leader(&*self.inner.replication, leader, acks, min_insync));
            }
            ProposerRole::Stopped => return Err(AppendError::Stopping),
            ProposerRole::Leader(_) if progress.is_none() => {
                return Err(AppendError::PartitionNotReady);
            }
            ProposerRole::Leader(_) | ProposerRole::LeaderNotReady => {}
        }

        let is_log_append = batch.header().timestamp_type() == TimestampType::LogAppend;
        let log_append_time = is_log_append.then_some(batch.header().max_timestamp);
        let (sender, response) = oneshot::channel();
        let responder = if acks == Acks::None { None } else { Some(sender) };
        let waiter = AppendWaiter { acks, min_insync, log_append_time, begun, responder };
        let command = match check {
            Some(check) => Command::AppendIf { partition, check, batch },
            None => Command::Append { partition, batch },
        };

        self.push(command, Responder::Append(waiter), permit).map_err(|error| match error {
            PushError::Closed => AppendError::Stopping,
            PushError::Full => AppendError::Overloaded,
        })?;

        if acks == Acks::None {
            let log_start = progress.unwrap_or_default().log_start();
            let appended =
                Appended { base_offset: None, log_start, is_duplicate: false, log_append_time };
            return Ok(AppendFuture::ready(Ok(appended)));
        }
        let can_commit = self.quorum_check(if acks == Acks::Quorum { min_insync } else { 1 });
        let clock = self.inner.clock.clone();
        Ok(AppendFuture::waiting(response::wait(response, can_commit, deadline, clock)))
    }

    /// Returns a check that a majority of the voters, and at least `min_insync`, are alive.
    fn quorum_check(&self, min_insync: u8) -> impl Fn() -> bool + Send + Sync + use<> {
        let replication = Arc::downgrade(&self.inner.replication);
        move || {
            let live = replication.upgrade().map(|replication| replication.live());
            live.is_some_and(|live| live.live >= live.required(min_insync))
        }
    }

    fn push(
        &self,
        command: Command,
        responder: Responder,
        permit: Option<Permit>,
    ) -> Result<(), PushError> {
        let partition = command.partition();
        let bytes = command.encoded_bytes();
        let waiting = Waiting { command, waiter: Waiter { responder, _permit: permit } };
        self.inner.queue.push(partition, bytes, waiting, QUEUE_BYTES_HARD_MAX)
    }

    /// Waits for `bytes` of capacity in the queue. This is where back-pressure reaches the socket.
    ///
    /// Dropping the future reserves nothing.
    pub async fn admit(&self, bytes: usize) -> Permit {
        let reserved_bytes = bytes.min(SHARD_QUEUE_BYTES_MAX);
        let units = u32::try_from(reserved_bytes.div_ceil(PERMIT_UNIT_BYTES))
            .expect("SHARD_QUEUE_BYTES_MAX in KiB fits in a u32");
        let capacity = Arc::clone(&self.inner.capacity);
        let acquired = capacity.acquire_many_owned(units).await;
        Permit { _capacity: acquired.expect("the semaphore is never closed") }
    }

    /// Submits a control command, which changes what the shard hosts. A follower forwards the
    /// command to the leader.
    ///
    /// Every command is safe to repeat. Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// [`ControlError`]: its `effect` reports whether the command may have been applied.
    pub async fn control(
        &self,
        command: PartitionControl,
        deadline: Deadline,
    ) -> Result<Outcome, ControlError> {
        if let ProposerRole::Follower { leader: Some(node) } =
            self.inner.replication.proposer_role()
        {
            let shard = self.inner.shard;
            let consensus = &self.inner.replication.consensus;
            return control_at(consensus, node, shard, command, &self.inner.clock, deadline).await;
        }
        self.control_as_leader(command, deadline).await
    }

    /// Like [`Self::control`], but a non-leader rejects the command instead of forwarding it, so
    /// that a decision made here cannot take effect later under another leader.
    ///
    /// # Errors
    /// [`ControlError`]: its `effect` reports whether the command may have been applied.
    pub async fn control_as_leader(
        &self,
        command: PartitionControl,
        deadline: Deadline,
    ) -> Result<Outcome, ControlError> {
        self.submit(Command::Control(command), deadline).await
    }

    /// Applies a command to the shard's consumer groups and returns the response of their state
    /// machine.
    ///
    /// - Order: commands take effect in call order. The command is queued before this returns.
    /// - Dropping the future does not cancel it.
    ///
    /// # Errors
    /// [`ControlError`]: its `effect` reports whether the command may have been applied.
    pub fn change_groups(
        &self,
        command: Bytes,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Bytes, ControlError>> + Send + use<> {
        let submitted = self.submit(Command::Group(command), deadline);
        async move {
            let outcome = submitted.await?;
            if let Outcome::Group(reply) = outcome { Ok(reply) } else { Err(ControlError::Reply) }
        }
    }

    /// Applies a command to the queues of a partition. Returns `None`, without effect, if the
    /// partition is not open in this shard.
    ///
    /// - Order: commands take effect in call order. The command is queued before this returns.
    /// - Dropping the future does not cancel it.
    ///
    /// # Errors
    /// [`ControlError`]: its `effect` reports whether the command may have been applied.
    pub fn change_queues(
        &self,
        partition: PartitionId,
        command: quipu_delivery::Command,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Option<quipu_delivery::Reply>, ControlError>> + Send + use<>
    {
        let submitted = self.submit(Command::Queue { partition, command }, deadline);
        async move {
            let outcome = submitted.await?;
            if outcome == Outcome::UnknownPartition {
                return Ok(None);
            }
            let Outcome::Queue(reply) = outcome else { return Err(ControlError::Reply) };
            quipu_delivery::Reply::decode(&reply).map(Some).map_err(|_| ControlError::Reply)
        }
    }

    /// The shard's consumer groups.
    #[must_use]
    pub fn groups(&self) -> &Arc<GroupTable> {
        &self.inner.groups
    }

    /// Queues a command if this replica is the leader. The command is in the queue when this
    /// function returns, and the future only waits for the outcome.
    ///
    /// # Errors
    /// [`ControlError`]: its `effect` reports whether the command may have been applied.
    pub fn submit(
        &self,
        command: Command,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Outcome, ControlError>> + Send + use<> {
        // The locks of a late receive must be returned, so its outcome is awaited during an outage.
        let grants_locks = matches!(
            command,
            Command::Queue { command: quipu_delivery::Command::Receive { .. }, .. }
        );
        let has_quorum = self.quorum_check(1);
        let keeps_waiting = move || grants_locks || has_quorum();

        let (responder, response) = oneshot::channel();
        let pushed = match self.inner.replication.proposer_role() {
            ProposerRole::Follower { leader } => Err(ControlError::NotLeader { leader }),
            ProposerRole::Stopped => Err(ControlError::Stopping),
            ProposerRole::Leader(_) | ProposerRole::LeaderNotReady => self
                .push(command, Responder::Control(responder), None)
                .map_err(|error| match error {
                    PushError::Closed => ControlError::Stopping,
                    PushError::Full => ControlError::Overloaded,
                }),
        };

        let clock = self.inner.clock.clone();
        async move {
            pushed?;
            match response::wait(response, keeps_waiting, deadline, clock).await {
                Some(Ok(result)) => result,
                // The bundler exited without responding, so the command may still be in flight.
                Some(Err(_)) => Err(ControlError::LeadershipLost),
                None => Err(ControlError::Deadline),
            }
        }
    }

    /// The shard's id.
    #[must_use]
    pub fn id(&self) -> ShardId {
        self.inner.shard
    }

    /// A reader's handle to an open partition.
    #[must_use]
    pub fn partition(&self, partition: PartitionId) -> Option<PartitionHandle> {
        self.inner.table.handle(partition)
    }

    /// Imports a stored batch of an incoming partition. Only the leader accepts it.
    ///
    /// - Order: batches of one partition are applied in call order.
    /// - Dropping the future does not cancel it.
    ///
    /// # Errors
    /// [`ControlError`]: its `effect` reports whether the batch may have been imported. The call
    /// may be retried.
    pub fn import(
        &self,
        partition: PartitionId,
        by: MoveId,
        log_start: Offset,
        batch: ValidatedBatch,
        deadline: Deadline,
    ) -> impl Future<Output = Result<Outcome, ControlError>> + Send + use<> {
        self.submit(Command::Import { partition, by, log_start, batch }, deadline)
    }

    /// Replaces the list of a partition's archived objects with `section`, a changed copy of
    /// [`HostedPartition::archive`]. Returns the new version. Only the leader accepts it.
    ///
    /// Dropping the future does not cancel the command.
    ///
    /// # Errors
    /// [`ControlError`]: its `effect` reports whether the command may have been applied. After
    /// [`ArchiveRefused`], it had no effect.
    pub async fn archive(
        &self,
        partition: PartitionId,
        arrived_by: Option<MoveId>,
        section: Section,
        deadline: Deadline,
    ) -> Result<Result<u64, ArchiveRefused>, ControlError> {
        let archive = Arc::new(section);
        let command = PartitionControl::Archive { partition, arrived_by, archive };
        let outcome = self.control_as_leader(command, deadline).await?;
        if let Outcome::Archived(result) = outcome { Ok(result) } else { Err(ControlError::Reply) }
    }

    /// Takes a checkpoint, which deletes this replica's trimmed and released segments unless they
    /// are held. It needs neither a leader nor a new entry.
    ///
    /// # Errors
    /// If the replica stops, or the deadline passes. A checkpoint in progress then continues.
    pub async fn reclaim(&self, deadline: Deadline) -> Result<(), ControlError> {
        match deadline.timeout(&self.inner.clock, self.inner.group.checkpoint()).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ControlError::Stopping),
            Err(_) => Err(ControlError::Deadline),
        }
    }

    /// Acquires the membership lock. Hold it while adding a member to the Raft group, or during an
    /// operation in which this leader must not add a member.
    pub async fn joining(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.inner.joining.lock().await
    }

    /// Every open partition, in order.
    #[must_use]
    pub fn partitions(&self) -> Vec<PartitionId> {
        self.inner.table.partitions()
    }

    /// Every hosted partition, including moving ones, as applied on this replica.
    #[must_use]
    pub fn hosted(&self) -> BTreeMap<PartitionId, HostedPartition> {
        self.inner.table.hosted()
    }

    /// The ownership state of a hosted partition: which move placed it here, and whether it is
    /// moving.
    #[must_use]
    pub fn ownership(&self, partition: PartitionId) -> Option<Ownership> {
        self.inner.table.ownership(partition)
    }

    /// A hosted partition, even if it is moving.
    #[must_use]
    pub fn hosted_partition(&self, partition: PartitionId) -> Option<HostedPartition> {
        self.inner.table.row(partition)
    }

    /// The Raft group.
    #[must_use]
    pub fn group(&self) -> &RaftGroup {
        &self.inner.group
    }

    /// Whether this replica leads and has applied the first entry of its own term. Only then does
    /// it accept appends and report the latest offset.
    #[must_use]
    pub fn is_ready_leader(&self) -> bool {
        matches!(self.inner.replication.proposer_role(), ProposerRole::Leader(_))
    }

    /// The leader epoch of a partition in the current term; −1 when it is not hosted.
    #[must_use]
    pub fn leader_epoch(&self, partition: PartitionId) -> LeaderEpoch {
        let term = self.inner.group.status().borrow().term;
        self.inner.table.leader_epoch(partition, term).unwrap_or(LeaderEpoch::new(-1))
    }

    /// Bytes applied since the last checkpoint.
    #[must_use]
    pub fn debt_bytes(&self) -> u64 {
        self.inner.debt.bytes()
    }

    /// Whether anything was applied since the last checkpoint.
    #[must_use]
    pub fn is_dirty(&self) -> bool {
        self.inner.debt.is_dirty()
    }

    /// Stops accepting appends and completes the appends in flight. The caller closes the Raft
    /// group afterwards.
    pub fn stop(&self) {
        self.inner.tasks.cancel();
        self.inner.metrics.set_backlog(0, 0);
    }

    /// Updates the gauges that are computed on demand. Call it before a scrape.
    pub fn refresh_metrics(&self) {
        self.inner.metrics.set_backlog(self.inner.queue.bytes(), self.debt_bytes());
        // No scrape follows for a stopped shard, so the zeros of a concurrent `stop` must stay.
        if self.inner.tasks.token().is_cancelled() {
            self.inner.metrics.set_backlog(0, 0);
        }
    }

    /// The progress of the snapshot that this replica is receiving, if any.
    #[must_use]
    pub fn receiving(&self) -> Option<SnapshotProgress> {
        self.inner.metrics.progress_tracker.current()
    }

    pub(crate) fn proposing(&self) -> Arc<RwLock<()>> {
        Arc::clone(&self.inner.proposing)
    }

    pub(crate) fn metrics(&self) -> &ShardMetrics {
        &self.inner.metrics
    }
}

impl std::fmt::Debug for Shard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shard").field("id", &self.inner.shard).finish_non_exhaustive()
    }
}
