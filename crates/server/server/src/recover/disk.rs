//! The directory of a stopped node, with an intact or a damaged journal.

use std::path::{Path, PathBuf};

use anyhow::Context;
use quipu_consensus::{OfflineLog, Payload, StateMachine};
use quipu_journal::{LostEntries, SalvagedJournal};
use quipu_metadata::{Identity, IdentityError, MetadataStateMachine};
use quipu_runtime::Fatal;
use quipu_shard::{Bundle, Command};
use quipu_types::record::ValidatedBatch;
use quipu_types::{NodeId, PartitionId, ReplicaId, ShardId};

use super::report::{Held, Survivor};
use crate::config::{Config, Layers};
use crate::saved_clock::SavedClock;
use crate::startup::local::{self, Local, OpenOutcome};

pub(super) struct Disk {
    pub(super) node: NodeId,
    pub(super) dir: PathBuf,
    pub(super) local: Local,
    pub(super) residents: Vec<(ShardId, ReplicaId)>,
    config: Config,
    last_running: Option<String>,
    damaged: Option<Damaged>,
}

/// A journal that startup would reject.
struct Damaged {
    why: String,
    salvaged: SalvagedJournal,
}

impl Disk {
    pub(super) fn open(dir: &Path, without_journal: bool) -> anyhow::Result<Self> {
        let identity = match Identity::open_stopped(quipu_disk::real(), dir, without_journal) {
            Ok(identity) => identity,
            Err(error @ IdentityError::Io { .. }) => {
                // Even a dry run writes, because it first truncates the journal's torn tail.
                let why = "must be writable; if the disk is read-only, use a copy";
                return Err(error).context(format!("{} {why}", dir.display()));
            }
            Err(error) => return Err(error.into()),
        };

        let node = identity.node();
        let last_running = last_running(dir);

        let flags = [format!("node.id={node}"), format!("node.data-dir={}", dir.display())];
        let layers = Layers::defaults().flags(flags.iter().map(String::as_str))?;
        let config = Config::from_layers(&layers)?;

        let outcome = if identity.has_journal()? {
            let (fatal, _reason) = Fatal::new();
            local::open_blocking(&config, identity.clone(), fatal)
                .with_context(|| format!("open {}", dir.display()))?
        } else {
            OpenOutcome::JournalLost("its journal is lost".to_owned())
        };
        let (local, damaged) = match outcome {
            OpenOutcome::Intact(local) => (*local, None),
            OpenOutcome::TablesLost(why) => anyhow::bail!(
                "{} cannot be read: {why}. Leave it out; if no other node is left, restore a backup",
                dir.display()
            ),
            OpenOutcome::JournalLost(why) => {
                let (local, salvaged) =
                    local::open_damaged(&config, identity).with_context(|| {
                        format!("{} cannot be read: {why}. Leave it out", dir.display())
                    })?;
                (local, Some(Damaged { why, salvaged }))
            }
        };

        let residents = local.local_replicas().residents()?;
        let dir = dir.to_owned();
        Ok(Self { node, dir, local, residents, config, last_running, damaged })
    }

    pub(super) fn machine(&self) -> anyhow::Result<&MetadataStateMachine> {
        self.local.machine.as_ref().context("the metadata state machine is open")
    }

    pub(super) fn machine_mut(&mut self) -> anyhow::Result<&mut MetadataStateMachine> {
        self.local.machine.as_mut().context("the metadata state machine is open")
    }

    pub(super) fn log(&self, shard: ShardId) -> OfflineLog {
        OfflineLog::new(self.local.journal.group(shard))
    }

    /// A description of the damage to the node's journal; `None` if the journal is intact.
    pub(super) fn damage(&self) -> Option<&str> {
        self.damaged.as_ref().map(|damaged| damaged.why.as_str())
    }

    /// The entries of a shard that the node's journal has lost.
    pub(super) fn lost(&self, shard: ShardId) -> Option<&LostEntries> {
        self.damaged.as_ref()?.salvaged.lost(shard)
    }

    pub(super) fn survivor(&self) -> Survivor {
        Survivor {
            node: self.node,
            dir: self.dir.clone(),
            last_running: self.last_running.clone(),
            damage: self.damage().map(str::to_owned),
        }
    }

    /// The progress of this node's replica of a shard; `None` if its log is empty.
    pub(super) fn held(&self, shard: ShardId) -> anyhow::Result<Option<Held>> {
        let log = self.log(shard);
        let committed_entry = log.committed()?.map(|committed| committed.index);
        let Some(last) = log.last() else { return Ok(None) };
        Ok(Some(Held { node: self.node, last_entry: last.index, committed_entry }))
    }

    /// Whether `predicate` holds for a majority of the voters of the metadata group.
    pub(super) fn has_metadata_majority(
        &self,
        predicate: impl Fn(NodeId) -> bool,
    ) -> anyhow::Result<bool> {
        let machine = self.machine()?;
        let log = self.log(ShardId::METADATA);
        Ok(log.has_majority_on(&machine.applied_state(), predicate)?)
    }

    /// Computes the end offset of each partition of a shard, from the entries that survive in a
    /// damaged journal.
    pub(super) fn tally(&self, shard: ShardId) -> anyhow::Result<quipu_shard::Tally> {
        let mut tally = self.local.tally(shard)?;
        self.log(shard).entries_after(None, |_, payload| {
            if let Payload::Command(command) = payload {
                tally.follow(command)?;
            }
            anyhow::Ok(())
        })?;
        Ok(tally)
    }

    /// Replaces a damaged journal with one built from its surviving entries. The damaged files move
    /// to a folder inside the journal directory, because the journal may be on a separate disk.
    pub(super) fn repair_journal(&mut self, folder: &str) -> anyhow::Result<()> {
        let Some(Damaged { salvaged, .. }) = self.damaged.take() else { return Ok(()) };
        let quarantine_dir = local::journal_dir(&self.config).join("quarantine").join(folder);
        self.local.replace_journal(&self.config, &salvaged, &quarantine_dir)
    }
}

/// When the node last saved its clock, to the minute.
fn last_running(dir: &Path) -> Option<String> {
    let saved_time = SavedClock::new(quipu_disk::real(), dir).read()?;
    let timestamp = jiff::Timestamp::from_millisecond(saved_time.get()).ok()?;
    Some(timestamp.strftime("%Y-%m-%dT%H:%MZ").to_string())
}

/// Calls `visit` for the batches in entries that are lost but still readable.
pub(super) fn each_batch(
    lost: &LostEntries,
    mut visit: impl FnMut(PartitionId, ValidatedBatch) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    each_command(lost, |command| {
        let Command::Append { partition, batch } = command else { return Ok(()) };
        visit(partition, batch)
    })
}

pub(super) fn each_command(
    lost: &LostEntries,
    mut visit: impl FnMut(Command) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    for part in &lost.readable {
        OfflineLog::new(part.clone()).entries_after(None, |_, payload| {
            let Payload::Command(command) = payload else { return Ok(()) };
            for command in Bundle::decode(command)?.commands {
                visit(command)?;
            }
            anyhow::Ok(())
        })?;
    }
    Ok(())
}
