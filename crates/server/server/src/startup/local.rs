//! Opens and recovers the data on this node's disk.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};

use anyhow::bail;
use quipu_consensus::{Consensus, StateMachine};
use quipu_journal::{FlushPolicy, Journal, OpenError, RecoveryReport, SalvagedJournal};
use quipu_kv::{KvError, Store};
use quipu_metadata::identity::Rebuild;
use quipu_metadata::{Identity, Images, MetadataStateMachine};
use quipu_partition::PartitionEnv;
use quipu_runtime::{Clock, Fatal, TaskGroup};
use quipu_segment::OpenFiles;
use quipu_shard::{LocalReplicas, LocalReplicasError, Tally};
use quipu_types::ShardId;

use crate::config::Config;
use crate::opener::Opener;
use crate::{descriptors, disk_gauge, inspect, reserve};

/// Bytes of purged journal files kept for reuse. Checkpoints free many files at a time, which are
/// soon needed again.
const RECYCLED_BYTES: u64 = 1 << 30;
const RECYCLED_FILES_MIN: u64 = 2;

/// The state of the data found at startup.
pub(crate) enum OpenOutcome {
    /// All votes and acknowledged entries are intact.
    Intact(Box<Local>),
    /// Some votes or acknowledged entries may be lost, for the given reason. Nothing is open, and
    /// nothing was changed.
    JournalLost(String),
    /// Like `JournalLost`, but the cause is that the tables are damaged or missing. `quipu recover`
    /// cannot help in this case.
    TablesLost(String),
}

/// All of a node's local storage.
pub(crate) struct Local {
    pub(crate) identity: Identity,
    pub(crate) journal: Arc<Journal>,
    kv: Store,
    pub(crate) images: Images,
    /// The metadata state machine. It is held here until the metadata group takes ownership of it.
    pub(crate) machine: Option<MetadataStateMachine>,
    partitions: PartitionEnv,
    snapshot_dir: PathBuf,
}

/// Locks the data directory and records the start.
pub(super) async fn identify(config: &Config) -> anyhow::Result<Identity> {
    let dir = config.node.data_dir.clone();
    let journal = journal_dir(config);
    let node = config.node.id;
    let job = tokio::task::spawn_blocking(move || {
        // Startup needs a little disk space. If the directory does not exist yet, there is no
        // reserve to release.
        for volume in [&dir, &journal] {
            if let Ok(space) = disk_gauge::measure(volume) {
                reserve::release_at_start(volume, space);
            }
        }
        Identity::open(quipu_disk::real(), &dir, node, None)
    });
    Ok(job.await??)
}

/// Opens the data in the directory.
pub(super) async fn open(
    config: &Config,
    identity: &Identity,
    tasks: &TaskGroup,
) -> anyhow::Result<OpenOutcome> {
    let config = config.clone();
    let identity = identity.clone();
    let fatal = tasks.fatal().clone();
    let job = tokio::task::spawn_blocking(move || {
        let local = match open_blocking(&config, identity, fatal)? {
            OpenOutcome::Intact(local) => local,
            loss @ (OpenOutcome::JournalLost(_) | OpenOutcome::TablesLost(_)) => return Ok(loss),
        };

        let outcome = local.cross_check()?;
        if let OpenOutcome::Intact(local) = &outcome {
            local.identity.claim_subdirectories()?;
        }
        anyhow::Ok(outcome)
    });
    job.await?
}

/// Opens the journal and the tables, without checking them against each other. Blocks.
pub(crate) fn open_blocking(
    config: &Config,
    identity: Identity,
    fatal: Fatal,
) -> anyhow::Result<OpenOutcome> {
    if identity.rebuild() == Some(Rebuild::Asking) {
        let why = "the journal was damaged at an earlier start, and new replicas were requested from \
             the cluster";
        return Ok(OpenOutcome::JournalLost(why.to_owned()));
    }

    let quarantine_folder = identity.move_aside()?;
    let settings = journal_config(config)?;
    let (journal, report) = match open_journal(journal_dir(config), settings, fatal) {
        Ok(opened) => opened,
        Err(error) if error.is_loss() => return Ok(OpenOutcome::JournalLost(error.to_string())),
        Err(error) => return Err(error.into()),
    };
    if let Some(folder) = quarantine_folder {
        persist(&journal)?;
        identity.end_rebuild()?;
        let replica = identity.replica();
        tracing::warn!(%folder, %replica, "the old data is in quarantine/; this node restarts empty");
    }

    tracing::info!(
        files = report.files,
        entries = report.entries,
        bytes = report.bytes,
        torn = ?report.torn,
        ambiguous = ?report.ambiguous,
        "journal recovered"
    );

    let kv = match open_tables(config) {
        Ok(kv) => kv,
        // The tables hold state that is not in the journal, and no other node can restore it for
        // this replica.
        Err(error @ KvError::Corruption { .. }) => {
            return Ok(OpenOutcome::TablesLost(error.to_string()));
        }
        Err(error) => return Err(error.into()),
    };
    let (machine, images) = MetadataStateMachine::open(kv.clone())?;
    let local = Local::new(config, identity, journal, kv, machine, images);
    Ok(OpenOutcome::Intact(Box::new(local)))
}

/// Opens the surviving part of a damaged journal, and the tables, for inspection. Blocks.
pub(crate) fn open_damaged(
    config: &Config,
    identity: Identity,
) -> anyhow::Result<(Local, SalvagedJournal)> {
    let kv = open_tables(config)?;
    let (machine, images) = MetadataStateMachine::open(kv.clone())?;
    let mut checkpoints = quipu_shard::checkpoints(&kv)?;
    if let Some(applied) = machine.applied_state().applied {
        checkpoints.insert(ShardId::METADATA, applied);
    }

    let (journal, salvaged) =
        Journal::open_damaged(quipu_disk::real(), journal_dir(config), &checkpoints)?;
    Ok((Local::new(config, identity, journal, kv, machine, images), salvaged))
}

fn open_journal(
    dir: PathBuf,
    settings: quipu_journal::Config,
    fatal: Fatal,
) -> Result<(Journal, RecoveryReport), OpenError> {
    let on_fatal = Arc::new(move |reason: String| fatal.stop_node(reason));
    Journal::open(quipu_disk::real(), dir, settings, on_fatal)
}

pub(crate) fn journal_dir(config: &Config) -> PathBuf {
    config.node.data_dir.join("journal")
}

fn open_tables(config: &Config) -> Result<Store, KvError> {
    let kv = Store::open(&config.node.data_dir.join("meta"))?;
    kv.verify()?;
    Ok(kv)
}

/// Waits until a new journal is on the disk.
fn persist(journal: &Journal) -> anyhow::Result<()> {
    let (sender, flushed) = mpsc::channel();
    let group = journal.group(ShardId::METADATA);
    // Sending cannot fail, because the receiver waits below.
    group.barrier(Box::new(move |result| drop(sender.send(result))));
    match flushed.recv() {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(error.into()),
        Err(_) => bail!("the journal has stopped"),
    }
}

impl Local {
    fn new(
        config: &Config,
        identity: Identity,
        journal: Journal,
        kv: Store,
        machine: MetadataStateMachine,
        images: Images,
    ) -> Self {
        let dir = config.node.data_dir.as_path();
        Self {
            identity,
            journal: Arc::new(journal),
            kv,
            images,
            machine: Some(machine),
            partitions: PartitionEnv {
                disk: quipu_disk::real(),
                root_dir: dir.join("partitions"),
                segment: quipu_segment::Config {
                    open_files: OpenFiles::new(descriptors::writers_max()),
                    ..quipu_segment::Config::default()
                },
            },
            snapshot_dir: dir.join("snapshots"),
        }
    }

    /// Checks that the journal, the tables and the directory of the partitions are consistent with
    /// each other. Each of the three can be intact even though another was removed or is not
    /// mounted. Blocks.
    fn cross_check(self: Box<Self>) -> anyhow::Result<OpenOutcome> {
        let mut checkpoints = quipu_shard::checkpoints(&self.kv)?;
        let applied = self.machine.as_ref().and_then(|machine| machine.applied_state().applied);
        if let Some(applied) = applied {
            checkpoints.insert(ShardId::METADATA, applied);
        }

        let owners = BTreeMap::from_iter(self.local_replicas().residents()?);
        let image = self.images.image();
        let node = self.identity.node();
        let journal_shards = self.journal.groups();
        for shard in journal_shards.iter().chain(checkpoints.keys()) {
            // Skip a replica that was removed or half deleted, because it is never opened. A shard
            // without an owner in the tables normally belongs to one. But if the tables have no
            // metadata either, they may have been lost, so the shard is checked.
            let is_in_use = match owners.get(shard) {
                Some(owner) => {
                    let assigned =
                        image.shards.get(shard).and_then(|record| record.replica_on(node));
                    assigned == Some(*owner)
                }
                None => *shard == ShardId::METADATA || applied.is_none(),
            };
            if !is_in_use {
                continue;
            }

            let state = self.journal.group(*shard).state();
            if let Err(why) = quipu_consensus::check_journal_matches_checkpoint(
                &state,
                checkpoints.get(shard).copied(),
            ) {
                return Ok(if state.vote.is_none() {
                    OpenOutcome::JournalLost(format!(
                        "the journal is damaged: shard {shard}: {why}"
                    ))
                } else {
                    let what = "the tables in meta/ are missing, outdated or damaged";
                    OpenOutcome::TablesLost(format!("{what}: shard {shard}: {why}"))
                });
            }
        }

        self.check_partitions_exist()?;
        Ok(OpenOutcome::Intact(self))
    }

    /// Fails if the directory of the partitions is empty although the tables list records in it.
    /// It must run before any shard opens, because a shard would create directories there.
    fn check_partitions_exist(&self) -> anyhow::Result<()> {
        let disk = &*self.partitions.disk;
        let root = &self.partitions.root_dir;
        if inspect::holds_nothing(disk, root)
            && !quipu_shard::checkpointed_logs(&self.kv, root)?.is_empty()
        {
            bail!(
                "{0} is missing or empty, but this node has stored records there: mount its \
                 volume or restore it. If the files are permanently lost, use `quipu node \
                 replace` on a running node, or create the empty file {0}/LOST to start with \
                 those records marked as damaged",
                root.display()
            );
        }
        Ok(())
    }

    /// Replaces the damaged journal with one built from its surviving entries. The damaged files
    /// move to `quarantine_dir`. Blocks.
    pub(crate) fn replace_journal(
        &mut self,
        config: &Config,
        salvaged: &SalvagedJournal,
        quarantine_dir: &Path,
    ) -> anyhow::Result<()> {
        salvaged.replace(&self.journal, quarantine_dir)?;
        let (fatal, _reason) = Fatal::new();
        let (journal, _report) = open_journal(journal_dir(config), journal_config(config)?, fatal)?;
        self.journal = Arc::new(journal);
        Ok(())
    }

    /// The progress of a shard's partitions as of its checkpoint.
    pub(crate) fn tally(&self, shard: ShardId) -> Result<Tally, LocalReplicasError> {
        Tally::open(&self.kv, shard)
    }

    /// The replicas on this node.
    pub(crate) fn local_replicas(&self) -> LocalReplicas {
        LocalReplicas::new(
            self.kv.clone(),
            Arc::clone(&self.journal),
            self.partitions.clone(),
            self.snapshot_dir.clone(),
            self.identity.replica(),
        )
    }

    pub(super) fn opener(
        &self,
        consensus: &Arc<Consensus>,
        clock: &Clock,
        tasks: &TaskGroup,
    ) -> Opener {
        Opener {
            consensus: Arc::clone(consensus),
            journal: Arc::clone(&self.journal),
            kv: self.kv.clone(),
            partitions: self.partitions.clone(),
            snapshot_dir: self.snapshot_dir.clone(),
            first_replica: self.identity.replica(),
            clock: clock.clone(),
            tasks: tasks.child("shards"),
        }
    }
}

fn journal_config(config: &Config) -> anyhow::Result<quipu_journal::Config> {
    let recycled_files = (RECYCLED_BYTES / config.journal.file_bytes).max(RECYCLED_FILES_MIN);
    Ok(quipu_journal::Config {
        file_bytes: config.journal.file_bytes,
        recycled_files_max: usize::try_from(recycled_files)?,
        tail_bytes_max: usize::try_from(config.journal.tail_bytes)?,
        flush: config.journal.flush_interval.map_or(FlushPolicy::Always, FlushPolicy::Interval),
        age_max: config.storage.journal_time_kept,
    })
}
