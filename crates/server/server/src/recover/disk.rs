//! The directory of a stopped node, with an intact or a damaged journal.

use std::path::{Path, PathBuf};

use anyhow::Context;
use quipu_consensus::{OfflineLog, Payload, StateMachine};
use quipu_journal::{LostEntries, SalvagedJournal};
use quipu_metadata::{Identity, IdentityError};
use quipu_runtime::Fatal;
use quipu_shard::{Bundle, Command};
use quipu_types::record::ValidatedBatch;
use quipu_types::{EntryId, NodeId, PartitionId, ReplicaId, ShardId};

use super::report::{Held, Survivor};
use crate::config::{Config, Layers};
use crate::saved_clock::SavedClock;
use crate::startup::local::{self, Found, Local};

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
    remains: SalvagedJournal,
}

impl Disk {
    pub(super) fn open(dir: &Path, without_journal: bool) -> anyhow::Result<Self> {
        let opened = Identity::open_stopped(quipu_disk::real(), dir, without_journal);
        let identity = match opened {
            Err(error @ IdentityError::Io { .. }) => {
                // Even a dry run writes, because it first truncates the journal's torn tail.
                let why = "must be writable; if the disk is read-only, use a copy";
                return Err(error).context(format!("{} {why}", dir.display()));
            }
            opened => opened?,
        };

        let node = identity.node();
        let time = SavedClock::new(quipu_disk::real(), dir).read();
        let time = time.and_then(|time| jiff::Timestamp::from_millisecond(time.get()).ok());
        let last_running = time.map(|time| time.strftime("%Y-%m-%dT%H:%MZ").to_string());

        let own = [format!("node.id={node}"), format!("node.data-dir={}", dir.display())];
        let layers = Layers::defaults().flags(own.iter().map(String::as_str))?;
        let config = Config::from_layers(&layers)?;

        let opened = if identity.has_journal()? {
            let (fatal, _reason) = Fatal::new();
            local::open_blocking(&config, identity.clone(), fatal)
                .with_context(|| format!("open {}", dir.display()))?
        } else {
            Found::Lost("its journal is lost".to_owned())
        };
        let (local, damaged) = match opened {
            Found::Whole(local) => (*local, None),
            Found::TablesLost(why) => anyhow::bail!(
                "{} cannot be read: {why}. Leave it out; if no other node is left, restore a backup",
                dir.display()
            ),
            Found::Lost(why) => {
                let opened = local::open_damaged(&config, identity).with_context(|| {
                    format!("{} cannot be read: {why}. Leave it out", dir.display())
                });
                let (local, remains) = opened?;
                (local, Some(Damaged { why, remains }))
            }
        };

        let residents = local.residence().residents()?;
        let dir = dir.to_owned();
        Ok(Self { node, dir, local, residents, config, last_running, damaged })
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
        self.damaged.as_ref()?.remains.lost(shard)
    }

    pub(super) fn survivor(&self) -> Survivor {
        let node = self.node;
        let dir = self.dir.clone();
        let damage = self.damage().map(str::to_owned);
        Survivor { node, dir, last_running: self.last_running.clone(), damage }
    }

    pub(super) fn held(&self, shard: ShardId) -> anyhow::Result<Option<Held>> {
        let log = self.log(shard);
        let committed_entry = log.committed()?.map(|committed| committed.index);
        let held =
            |last: EntryId| Held { node: self.node, last_entry: last.index, committed_entry };
        Ok(log.last().map(held))
    }

    pub(super) fn has_metadata_majority(
        &self,
        is_such: impl Fn(NodeId) -> bool,
    ) -> anyhow::Result<bool> {
        let machine = self.local.machine.as_ref().context("the metadata state machine is open")?;
        let log = self.log(ShardId::METADATA);
        Ok(log.has_majority_on(&machine.applied_state(), is_such)?)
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
        let Some(Damaged { remains, .. }) = self.damaged.take() else { return Ok(()) };
        let aside = local::journal_dir(&self.config).join("quarantine").join(folder);
        self.local.replace_journal(&self.config, &remains, &aside)
    }
}

/// Calls `each` for the batches in entries that are lost but still readable.
pub(super) fn each_batch(
    lost: &LostEntries,
    mut each: impl FnMut(PartitionId, ValidatedBatch) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    for part in &lost.readable {
        OfflineLog::new(part.clone()).entries_after(None, |_, payload| {
            let Payload::Command(command) = payload else { return Ok(()) };
            for command in Bundle::decode(command)?.commands {
                if let Command::Append { partition, batch } = command {
                    each(partition, batch)?;
                }
            }
            anyhow::Ok(())
        })?;
    }
    Ok(())
}
