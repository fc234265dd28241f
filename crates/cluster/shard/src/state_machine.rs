//! Applies committed entries, with the same result on every replica.
//!
//! The outcome of a command depends only on the preceding entries, never on a clock, on randomness
//! or on hash map order. Local state (files, checkpoints, directory generations) never affects an
//! outcome.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_consensus::{
    AppliedState, CheckpointCleanup, CheckpointJob, CommandCheck, InvalidCommand, Payload, Reply,
    SnapshotReceiver, SnapshotSource, StateMachine, StateMachineError,
};
use quipu_group_state::{Groups, RowKey};
use quipu_kv::{Key, KeyPrefix, Store};
use quipu_partition::archive::{ArchiveRefused, Section};
use quipu_partition::{Partition, PartitionCheckpoint, PartitionEnv, SegmentConfig};
use quipu_types::{EntryId, LogIndex, MoveId, PartitionId, ShardId, TimestampMs};

use crate::bundle::{Bundle, Command, PartitionConfig, PartitionControl};
use crate::error::{StateMachineOpenError, failed};
use crate::groups::GroupTable;
use crate::layout::{clear_stages, generation_root, stage_dir};
use crate::metrics::ShardMetrics;
use crate::ownership::{Ownership, Stage};
use crate::reply::{self, Outcome};
use crate::row::{InvalidRow, PartitionRow, ShardRow};
use crate::snapshot::{Receiver, Staged, StagingSlot};
use crate::table::{self, CheckpointDebt, PartitionTable, leader_epoch};

mod checkpoint;
mod install;
mod invariants;
mod moving;
#[cfg(test)]
mod tests;

/// The dependencies of a state machine.
pub(crate) struct StateMachineEnv {
    pub(crate) kv: Store,
    pub(crate) partitions: PartitionEnv,
    pub(crate) snapshot_dir: PathBuf,
    pub(crate) table: Arc<PartitionTable>,
    pub(crate) groups: Arc<GroupTable>,
    pub(crate) debt: Arc<CheckpointDebt>,
    pub(crate) metrics: ShardMetrics,
}

/// The state machine of one shard: its partitions, and which of them changed.
pub struct ShardStateMachine {
    shard: ShardId,
    env: StateMachineEnv,
    hosted: BTreeMap<PartitionId, PartitionEntry>,
    /// The partitions that changed in the current round. A round is a series of entries that are
    /// applied together and then published to readers.
    touched: BTreeSet<PartitionId>,
    /// Partitions whose rows in the [`PartitionTable`] may be stale until the end of this round.
    stale_table_rows: BTreeSet<PartitionId>,
    /// Whether a consumer group may have changed in this round.
    is_group_touched: bool,
    /// Directories, as (partition, generation), to remove once a checkpoint that no longer
    /// references them is durable.
    garbage: BTreeSet<(PartitionId, u32)>,
    /// The directories that the background removal has reported as removed.
    removed: Arc<Mutex<Vec<(PartitionId, u32)>>>,
    /// The applied state as of the last durable checkpoint.
    durable: AppliedState,
    /// The checkpoint in progress.
    pending_checkpoint: Option<checkpoint::PendingCheckpoint>,
    /// A counter that gives each staged snapshot a unique name.
    next_stage: AtomicU64,
    staging_slot: StagingSlot,
}

/// A partition this shard hosts.
struct PartitionEntry {
    /// Boxed, because a B-tree that is filled in order leaves half of its slots empty.
    partition: Box<Partition>,
    /// The log index of the entry that opened the partition. Reopening the partition changes it.
    opened: LogIndex,
    epoch_base: i32,
    config: PartitionConfig,
    ownership: Ownership,
    generation: u32,
    /// Whether its stored row is out of date.
    is_row_stale: bool,
    /// The last encoding of the partition's state. It is stale once the partition is dirty.
    state: Option<Bytes>,
}

impl PartitionEntry {
    /// Applies the configuration to the open log too, so that a change needs no restart.
    fn reconfigure(&mut self, node_defaults: &SegmentConfig, config: PartitionConfig) {
        self.config = config;
        self.partition.reconfigure(&segment_config(node_defaults.clone(), config));
    }

    /// The row that callers see in the partition table.
    fn table_row(&self) -> table::HostedPartition {
        table::HostedPartition {
            handle: self.partition.handle(),
            opened: self.opened,
            config: self.config,
            ownership: self.ownership,
            epoch_base: self.epoch_base,
        }
    }
}

impl ShardStateMachine {
    /// Opens the state of a shard as of its last durable checkpoint.
    pub(crate) fn open(
        env: StateMachineEnv,
        shard: ShardId,
    ) -> Result<Self, StateMachineOpenError> {
        let shard_row = match env.kv.get(&Key::ShardCheckpoint(shard))? {
            Some(bytes) => ShardRow::decode(&bytes)?,
            None => ShardRow::default(),
        };
        clear_stages(&*env.partitions.disk, &env.snapshot_dir, shard)?;

        let mut machine = Self {
            shard,
            env,
            hosted: BTreeMap::new(),
            touched: BTreeSet::new(),
            stale_table_rows: BTreeSet::new(),
            is_group_touched: false,
            garbage: shard_row.garbage.iter().copied().collect(),
            removed: Arc::default(),
            durable: shard_row.state(),
            pending_checkpoint: None,
            next_stage: AtomicU64::new(0),
            staging_slot: StagingSlot::default(),
        };

        machine.removal(&machine.garbage).run();
        machine.forget_removed();
        machine.open_partitions()?;
        machine.open_groups()?;
        machine.publish();
        Ok(machine)
    }

    fn open_groups(&self) -> Result<(), StateMachineOpenError> {
        let mut rows = Vec::new();
        for (key, bytes) in self.env.kv.scan(KeyPrefix::ConsumerGroups(self.shard))? {
            let Key::ConsumerGroup(_, name) = key else { return Err(InvalidRow.into()) };
            let key = RowKey::new(&name).map_err(|_| InvalidRow)?;
            rows.push((key, bytes));
        }

        let groups = Groups::open(rows)?;
        self.env.groups.write(|table| *table = groups);
        Ok(())
    }

    fn open_partitions(&mut self) -> Result<(), StateMachineOpenError> {
        for (key, bytes) in self.env.kv.scan(KeyPrefix::PartitionCheckpoint(self.shard))? {
            let Key::PartitionCheckpoint(_, partition) = key else { return Err(InvalidRow.into()) };
            let row = PartitionRow::decode(&bytes)?;
            let checkpoint =
                PartitionCheckpoint::decode(&row.checkpoint).map_err(|_| InvalidRow)?;
            let hosted = self
                .open_hosted(partition, &row, checkpoint)
                .map_err(|reason| StateMachineOpenError::Partition { partition, reason })?;
            self.host(partition, hosted);
        }
        Ok(())
    }

    fn open_hosted(
        &self,
        id: PartitionId,
        row: &PartitionRow,
        checkpoint: PartitionCheckpoint,
    ) -> Result<PartitionEntry, String> {
        let env = self.partition_env(row.generation, row.config);
        let partition = Partition::open(&env, id, checkpoint).map_err(|error| error.to_string())?;
        Ok(PartitionEntry {
            partition: Box::new(partition),
            opened: row.opened,
            epoch_base: row.epoch_base,
            config: row.config,
            ownership: row.ownership,
            generation: row.generation,
            is_row_stale: false,
            state: None,
        })
    }

    /// Opens a partition that is new to this shard, in a directory of its own.
    fn open_new(
        &mut self,
        id: PartitionId,
        opened: LogIndex,
        epoch_base: i32,
        ownership: Ownership,
        config: PartitionConfig,
    ) -> Result<PartitionEntry, StateMachineError> {
        self.forget_removed();
        let generation = self.free_generation(id, ownership);
        let checkpoint = Bytes::new();
        let row = PartitionRow { opened, epoch_base, config, generation, ownership, checkpoint };

        let hosted = self
            .open_hosted(id, &row, PartitionCheckpoint::default())
            .map_err(|reason| failed("open partition", id, reason))?;
        Ok(PartitionEntry { is_row_stale: true, ..hosted })
    }

    /// Adds or replaces a partition. Readers see it after the next [`Self::publish`].
    fn host(&mut self, partition: PartitionId, hosted: PartitionEntry) {
        debug_assert!(
            !self.garbage.contains(&(partition, hosted.generation)),
            "a directory that awaits removal is not reused"
        );
        self.hosted.insert(partition, hosted);
        self.stale_table_rows.insert(partition);
    }

    /// Stops hosting a partition. Its directory is removed after the next checkpoint.
    fn unhost(&mut self, partition: PartitionId) {
        let Some(hosted) = self.hosted.remove(&partition) else { return };
        self.forget_removed();
        self.stale_table_rows.insert(partition);
        self.garbage.insert((partition, hosted.generation));
        quipu_failpoint::hit("shard.partition.close.after");
    }

    /// The lowest directory generation of a partition that is neither in use nor waiting to be
    /// removed. The durable checkpoint cannot refer to such a generation, so it is safe to use.
    fn free_generation(&self, partition: PartitionId, ownership: Ownership) -> u32 {
        let current_generation = self.hosted.get(&partition).map(|hosted| hosted.generation);
        let is_taken = |generation: &u32| {
            current_generation == Some(*generation)
                || self.garbage.contains(&(partition, *generation))
        };
        let mut generations = Ownership::first_generation(ownership.arrived_by)..;
        generations
            .find(|generation| !is_taken(generation))
            .expect("old generations are removed before the numbers run out")
    }

    fn partition_env(&self, generation: u32, config: PartitionConfig) -> PartitionEnv {
        let mut env = self.env.partitions.clone();
        env.root_dir = generation_root(&env.root_dir, self.shard, generation);
        env.segment = segment_config(env.segment, config);
        env
    }

    fn apply_bundle(&mut self, id: EntryId, bytes: Bytes) -> Result<Reply, StateMachineError> {
        self.env.debt.add(bytes.len());

        let bundle = Bundle::decode(bytes)
            .map_err(|error| StateMachineError::undecodable(error.to_string()))?;
        // Decode everything before changing anything, because a skipped entry must have no effect.
        let mut group_commands = decode_group_commands(&bundle)
            .map_err(|error| StateMachineError::undecodable(error.to_string()))?
            .into_iter();

        let mut outcomes = Vec::with_capacity(bundle.commands.len());
        for command in &bundle.commands {
            let before =
                if cfg!(debug_assertions) { self.summary(command.partition()) } else { None };
            let outcome =
                self.apply_command(id, bundle.proposed_at, command, &mut group_commands)?;
            if cfg!(debug_assertions) {
                self.check_transition(before, command, &outcome);
            }
            outcomes.push(outcome);
        }

        debug_assert_eq!(group_commands.len(), 0, "every group command is applied");
        Ok(Reply(reply::encode(&outcomes)))
    }

    fn apply_command(
        &mut self,
        id: EntryId,
        proposed_at: TimestampMs,
        command: &Command,
        group_commands: &mut impl Iterator<Item = quipu_group_state::Command>,
    ) -> Result<Outcome, StateMachineError> {
        match command {
            Command::Append { partition, batch } | Command::AppendIf { partition, batch, .. } => {
                let Some(hosted) = self.served_partition_mut(*partition) else {
                    return Ok(Outcome::UnknownPartition);
                };

                let epoch = leader_epoch(hosted.epoch_base, id.term);
                let result = if let Command::AppendIf { check, .. } = command {
                    hosted.partition.apply_append_if(epoch, *check, batch)
                } else {
                    hosted.partition.apply_append(epoch, batch)
                };
                let verdict =
                    result.map_err(|error| failed("append to partition", partition, error))?;

                self.touched.insert(*partition);
                Ok(verdict.map_or_else(Outcome::Refused, Outcome::Appended))
            }
            Command::Import { partition, by, log_start, batch } => {
                self.apply_import(*partition, *by, *log_start, batch)
            }
            Command::Control(control) => self.apply_control(id, control),
            Command::Queue { partition, command } => {
                let Some(hosted) = self.served_partition_mut(*partition) else {
                    return Ok(Outcome::UnknownPartition);
                };

                let epoch = leader_epoch(hosted.epoch_base, id.term);
                let reply = hosted
                    .partition
                    .apply_to_queues(epoch, command)
                    .map_err(|error| failed("append a marker to", partition, error))?;

                if command.may_append() {
                    self.touched.insert(*partition);
                }
                Ok(Outcome::Queue(reply.encode().into()))
            }
            Command::Transaction { partition, command } => {
                let Some(hosted) = self.served_partition_mut(*partition) else {
                    return Ok(Outcome::UnknownPartition);
                };

                let epoch = leader_epoch(hosted.epoch_base, id.term);
                let is_accepted = hosted
                    .partition
                    .apply_to_transactions(epoch, proposed_at, *command)
                    .map_err(|error| failed("append a marker to", partition, error))?;

                self.touched.insert(*partition);
                Ok(Outcome::Transaction { is_accepted })
            }
            Command::Group(_) => {
                let command = group_commands
                    .next()
                    .expect("every group command of the bundle was decoded above");
                // Offset commits change no assignment, so no watcher needs to be woken.
                self.is_group_touched |= command.reassigns().is_some();

                quipu_failpoint::hit("shard.group.apply.before");
                let reply = self.env.groups.apply(id.term, proposed_at, command);
                quipu_failpoint::hit("shard.group.apply.after");
                Ok(Outcome::Group(reply.encode()))
            }
        }
    }

    fn apply_control(
        &mut self,
        id: EntryId,
        control: &PartitionControl,
    ) -> Result<Outcome, StateMachineError> {
        self.stale_table_rows.insert(control.partition());
        match *control {
            PartitionControl::Open { partition, epoch_base, config } => {
                self.apply_open(id, partition, epoch_base, config)
            }
            PartitionControl::Close { partition, arrived_by } => {
                Ok(self.apply_close(partition, arrived_by))
            }
            PartitionControl::Receive { partition, by, is_restart, config } => {
                self.apply_receive(id, partition, by, is_restart, config)
            }
            PartitionControl::Cut { partition } => self.apply_cut(partition),
            PartitionControl::TakeOver { partition, by, progress } => {
                self.apply_take_over(partition, by, progress)
            }
            PartitionControl::Seal { partition, by } => Ok(self.apply_seal(id, partition, by)),
            PartitionControl::Unseal { partition, by } => Ok(self.apply_unseal(partition, by)),
            PartitionControl::Adopt { partition, by, epoch_after, ref state } => {
                self.apply_adopt(id, partition, by, epoch_after, state)
            }
            PartitionControl::ImportStart { partition, by, log_start, ref archive } => {
                Ok(self.apply_import_start(partition, by, log_start, archive))
            }
            PartitionControl::Archive { partition, arrived_by, ref archive } => {
                Ok(Outcome::Archived(self.apply_archive(partition, arrived_by, archive)))
            }
            PartitionControl::Trim { partition, to }
            | PartitionControl::TrimUnlessHeld { partition, to, .. } => {
                let Some(hosted) = self.served_partition_mut(partition) else {
                    return Ok(Outcome::UnknownPartition);
                };
                if let PartitionControl::TrimUnlessHeld { declared, .. } = control
                    && let Some(floor) = hosted.partition.floor(declared)
                    && floor.offset < to
                {
                    return Ok(Outcome::Held(floor));
                }

                let progress = hosted
                    .partition
                    .apply_trim(to)
                    .map_err(|error| failed("trim partition", partition, error))?;
                quipu_failpoint::hit("shard.partition.trim.after");
                Ok(Outcome::Trimmed(progress))
            }
        }
    }

    /// An incomplete partition accepts the command, because a restore uploads while it imports.
    fn apply_archive(
        &mut self,
        partition: PartitionId,
        arrived_by: Option<MoveId>,
        archive: &Section,
    ) -> Result<u64, ArchiveRefused> {
        let hosted = self.hosted.get_mut(&partition).ok_or(ArchiveRefused::NotOwner)?;
        let is_sealed = matches!(hosted.ownership.stage, Stage::Sealed(_));
        if is_sealed || hosted.ownership.arrived_by != arrived_by {
            return Err(ArchiveRefused::NotOwner);
        }
        hosted.partition.apply_archive(arrived_by, archive)
    }

    fn apply_close(&mut self, partition: PartitionId, arrived_by: Option<MoveId>) -> Outcome {
        match self.hosted.get(&partition) {
            None => Outcome::UnknownPartition,
            // The command is for an earlier instance of the partition. The partition has moved away
            // and back since, and the current instance must stay open.
            Some(hosted) if hosted.ownership.arrived_by != arrived_by => Outcome::Misplaced,
            Some(_) => {
                self.unhost(partition);
                Outcome::Closed
            }
        }
    }

    /// A partition that this shard owns and serves.
    fn served_partition_mut(&mut self, partition: PartitionId) -> Option<&mut PartitionEntry> {
        self.hosted.get_mut(&partition).filter(|hosted| hosted.ownership.is_open())
    }

    fn apply_open(
        &mut self,
        id: EntryId,
        partition: PartitionId,
        epoch_base: i32,
        config: PartitionConfig,
    ) -> Result<Outcome, StateMachineError> {
        if let Some(hosted) = self.hosted.get_mut(&partition) {
            // The epoch never decreases, even if the command is repeated with a lower base.
            hosted.epoch_base = hosted.epoch_base.max(epoch_base);
            hosted.reconfigure(&self.env.partitions.segment, config);
            hosted.is_row_stale = true;
            return Ok(Outcome::Opened { is_new: false });
        }

        let hosted =
            self.open_new(partition, id.index, epoch_base, Ownership::default(), config)?;
        self.host(partition, hosted);
        quipu_failpoint::hit("shard.partition.open.after");
        Ok(Outcome::Opened { is_new: true })
    }

    /// Makes the changes of this round visible to readers. No other function writes the table.
    fn publish(&mut self) {
        let stale_table_rows = std::mem::take(&mut self.stale_table_rows);
        let touched = std::mem::take(&mut self.touched);

        // Publish the offsets before the table rows, because a reader that sees a partition as
        // sealed must also see its final offsets.
        for partition in touched.union(&stale_table_rows) {
            if let Some(hosted) = self.hosted.get_mut(partition) {
                hosted.partition.publish();
            }
        }

        if !stale_table_rows.is_empty() {
            let rows = stale_table_rows
                .into_iter()
                .map(|id| (id, self.hosted.get(&id).map(PartitionEntry::table_row)));
            self.env.table.update(rows);
            self.env.metrics.partitions.set(self.hosted.len() as f64);
        }

        if self.is_group_touched {
            self.is_group_touched = false;
            self.env.groups.publish();
        }
    }
}

/// The consumer group commands of a bundle, in order.
fn decode_group_commands(
    bundle: &Bundle,
) -> Result<Vec<quipu_group_state::Command>, quipu_group_state::UndecodableCommand> {
    let commands = bundle.commands.iter().filter_map(|command| match command {
        Command::Group(bytes) => Some(quipu_group_state::Command::decode(bytes)),
        Command::Append { .. }
        | Command::AppendIf { .. }
        | Command::Import { .. }
        | Command::Control(_)
        | Command::Queue { .. }
        | Command::Transaction { .. } => None,
    });
    commands.collect()
}

/// Whether bytes are a bundle that [`ShardStateMachine::apply_bundle`] can decode.
fn check_command(command: Bytes) -> Result<(), InvalidCommand> {
    let bundle = Bundle::decode(command).map_err(|error| InvalidCommand::new(error.to_string()))?;
    decode_group_commands(&bundle).map(drop).map_err(|error| InvalidCommand::new(error.to_string()))
}

impl StateMachine for ShardStateMachine {
    fn applied_state(&self) -> AppliedState {
        self.durable.clone()
    }

    fn command_check(&self) -> CommandCheck {
        check_command
    }

    fn apply(&mut self, id: EntryId, payload: Payload) -> Result<Reply, StateMachineError> {
        match payload {
            Payload::Command(bytes) => self.apply_bundle(id, bytes),
            Payload::Blank | Payload::Membership(_) => {
                if quipu_failpoint::is_planted("plant.dedupe.lost-at-leader-change") {
                    for hosted in self.hosted.values_mut() {
                        hosted.partition.forget_producers();
                    }
                }
                // The entry has no bytes to apply, but the next checkpoint must still cover it.
                self.env.debt.add(0);
                Ok(Reply(Bytes::new()))
            }
        }
    }

    fn end_of_round(&mut self) {
        self.publish();
        // A replica that applies log entries again no longer needs a partially received snapshot.
        self.staging_slot.clear();
    }

    fn has_local_changes(&self) -> bool {
        let mut partitions = self.hosted.values().map(|hosted| &hosted.partition);
        partitions.any(|partition| partition.is_dirty() || partition.has_release_request())
    }

    fn begin_checkpoint(
        &mut self,
        state: AppliedState,
    ) -> Result<CheckpointJob, StateMachineError> {
        let shard = self.shard;
        let failed = move |error| failed("checkpoint shard", shard, error);
        let job = self.prepare_checkpoint(&state).map_err(failed)?;
        Ok(Box::new(move || job().map_err(failed)))
    }

    fn end_checkpoint(&mut self) -> Option<CheckpointCleanup> {
        let removal = self.complete_checkpoint()?;
        Some(Box::new(move || removal.run()))
    }

    fn snapshot(&mut self) -> Result<Arc<dyn SnapshotSource>, StateMachineError> {
        Ok(self.snapshot_source())
    }

    fn receiver(
        &mut self,
        manifest: Bytes,
    ) -> Result<Box<dyn SnapshotReceiver>, StateMachineError> {
        self.publish();
        let stage = self.next_stage.fetch_add(1, Ordering::Relaxed);
        let have = self.local_end_offsets();

        let disk = Arc::clone(&self.env.partitions.disk);
        let dir = stage_dir(&self.env.snapshot_dir, self.shard, stage);
        let lease = self
            .staging_slot
            .begin(|| Staged::create(disk, dir))
            .map_err(|error| failed("stage snapshot of shard", self.shard, error))?;

        let reporter = self.env.metrics.progress_tracker.begin();
        let receiver = Receiver::create(lease, reporter, &manifest, have)
            .map_err(|error| failed("stage snapshot of shard", self.shard, error))?;
        Ok(Box::new(receiver))
    }

    fn install(
        &mut self,
        state: AppliedState,
        received: Box<dyn SnapshotReceiver>,
    ) -> Result<(), StateMachineError> {
        let receiver = received.into_any().downcast::<Receiver>().map_err(|_| {
            failed(
                "install snapshot of shard",
                self.shard,
                "the receiver was not created by this state machine",
            )
        })?;
        self.install_received(&state, *receiver)
    }
}

/// The segment limits of a partition: its own configuration, or else the node's defaults.
fn segment_config(node_defaults: SegmentConfig, config: PartitionConfig) -> SegmentConfig {
    let mut segment = node_defaults;
    if config.segment_bytes != 0 {
        segment.segment_bytes = config.segment_bytes;
    }
    if config.segment_age_ms != 0 {
        segment.segment_age_max = Duration::from_millis(config.segment_age_ms);
    }
    segment
}
