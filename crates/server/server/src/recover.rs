//! `quipu recover`: restarts a cluster from its remaining data after a majority of its disks is
//! permanently lost, or a majority of its journals is damaged.
//!
//! The nodes must be stopped. This process opens their directories as startup would. At first it
//! only inspects the directories, to find which replicas they hold and what may be missing. It then
//! marks each directory as being recovered, changes it, and removes the mark. The mark prevents a
//! node from starting during the recovery, and allows an interrupted recovery to be repeated.

mod disk;
mod report;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use quipu_consensus::{AppliedState, membership_since};
use quipu_metadata::{Founder, Image, Recovery};
use quipu_types::record::ValidatedBatch;
use quipu_types::{
    ClusterId, EntryId, LogIndex, MetadataVersion, NodeId, ReplicaId, ShardId, Term,
};

use disk::Disk;
pub use report::{Held, LostEvents, LostTail, Missing, Report, ShardReport, Survivor};

/// The number of metadata versions that recovery skips. The lost nodes may have assigned them
/// already, and clients rely on version numbers not being reused.
const VERSIONS_SKIPPED: u64 = 1 << 20;
/// Connect timeout for probing a node that is about to be removed.
const CONNECT_WAIT: Duration = Duration::from_secs(2);
/// The copy of the old metadata, saved in the recovery's folder in `quarantine/`.
const METADATA_FILE: &str = "metadata.json";
const REPORT_FILE: &str = "report.json";
const REASON_FILE: &str = "REASON";

/// The open directories of the surviving nodes, and the recovery plan.
pub struct Survivors {
    /// Sorted by node id.
    disks: Vec<Disk>,
    /// The index of the disk with the newest metadata.
    newest: usize,
    recovery: Recovery,
    /// The entry at which the new cluster's metadata log begins.
    begins_at: EntryId,
    report: Report,
}

impl Survivors {
    /// Opens and inspects the directories of stopped nodes. As at startup, a torn write is removed
    /// from the end of a journal; nothing else changes. `without_journal` allows a journal that is
    /// known to be missing entirely. Blocks.
    ///
    /// # Errors
    /// Fails if a directory is in use, cannot be read or belongs to another cluster, or if there is
    /// nothing to recover.
    pub fn open(dirs: &[PathBuf], without_journal: bool) -> anyhow::Result<Self> {
        let mut disks = Vec::new();
        let mut opened = BTreeSet::new();
        for dir in dirs {
            let whole = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.clone());
            ensure!(opened.insert(whole), "{} is named twice: name it once", dir.display());
            disks.push(Disk::open(dir, without_journal)?);
        }

        disks.sort_by_key(|disk| disk.node);
        let twice = disks.windows(2).find(|pair| pair[0].node == pair[1].node);
        if let Some([first, second]) = twice {
            let node = first.node;
            let first = first.dir.display();
            let second = second.dir.display();
            bail!(
                "{first} and {second} both belong to node {node}: one is a copy; name only the \
                 original"
            );
        }

        let (cluster, target) = clusters(&disks)?;
        let mut lasts = Vec::new();
        for disk in &mut disks {
            let log = disk.log(ShardId::METADATA);
            let machine =
                disk.local.machine.as_mut().context("the metadata state machine is open")?;
            lasts.push(machine.catch_up(&log)?);
        }

        let newest = (0..disks.len()).max_by_key(|at| lasts[*at]).context("name a directory")?;
        let image = disks[newest].local.images.image();
        for Disk { node, dir, local, .. } in &disks {
            ensure!(
                image.known_directory(*node) == Some(local.identity.directory()),
                "{} is not the directory that the cluster has on record for node {node}: leave it \
                 out",
                dir.display()
            );
        }

        let holders = holders(&disks, &image);
        let lost_nodes: Vec<NodeId> =
            image.nodes.keys().copied().filter(|it| !is_left(&disks, *it)).collect();
        let report = Report {
            cluster,
            answering: reachable_nodes(&image, &lost_nodes),
            is_resumed: target.is_some(),
            survivors: disks.iter().map(Disk::survivor).collect(),
            lost_nodes,
            shards: report::shards(&disks, newest, &image, &holders)?,
        };

        ensure!(
            target.is_some() || !can_start(&disks, newest, &image)?,
            "a majority of every shard is left on these nodes, so nothing is lost and nothing is \
             changed: start them, and replace the others with `quipu node replace NODE`"
        );

        let mut term = Term::new(lasts[newest].map_or(0, |last| last.term.get()) + 1);
        for disk in &disks {
            term = term.max(disk.log(ShardId::METADATA).next_term()?);
        }
        let last = lasts[newest].map_or(0, |last| last.index.get());
        let begins_at = EntryId::new(term, LogIndex::new(last + VERSIONS_SKIPPED));

        let cluster = target.unwrap_or_else(|| ClusterId::new(uuid::Uuid::new_v4()));
        let survivors = disks.iter().map(|disk| disk.node).collect();
        let recovery = Recovery { cluster, survivors, holders };
        Ok(Self { disks, newest, recovery, begins_at, report })
    }

    /// The report of the data that the recovery would keep and the data that may be missing.
    #[must_use]
    pub const fn report(&self) -> &Report {
        &self.report
    }

    /// Calls `each` with the topic and partition of every missing batch that a damaged journal
    /// still contains. These batches cannot be applied, because earlier entries are lost. Blocks.
    ///
    /// # Errors
    /// Fails if the batches cannot be read, or if `each` fails.
    pub fn readable_events(
        &self,
        mut each: impl FnMut(&str, u32, ValidatedBatch) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let image = self.disks[self.newest].local.images.image();
        let has_events =
            |it: &&ShardReport| it.lost.as_ref().is_some_and(|lost| !lost.partitions.is_empty());
        for shard in self.report.shards.iter().filter(has_events) {
            let disk = self.disks.iter().find(|disk| Some(disk.node) == shard.newest_on);
            let lost = disk
                .and_then(|disk| disk.lost(shard.shard))
                .context("the report lists lost entries for this shard")?;
            disk::each_batch(lost, |partition, batch| {
                let topic = image.topic_by_id(&partition.topic);
                topic.map_or(Ok(()), |it| each(it.name.as_str(), partition.index.get(), batch))
            })?;
        }
        Ok(())
    }

    /// Turns the survivors into a new cluster and returns its id. Blocks.
    ///
    /// # Errors
    /// Fails on a disk error. The recovery must then be run again with the same directories.
    pub fn recover(mut self) -> anyhow::Result<ClusterId> {
        let cluster = self.recovery.cluster;
        let folder = format!("recovered-{cluster}");
        self.save_previous_state(&folder)?;

        for disk in &self.disks {
            disk.local.identity.begin_recovery(cluster)?;
        }
        for disk in &mut self.disks {
            disk.repair_journal(&folder)?;
        }

        for (shard, (replica, node)) in &self.recovery.holders {
            let disk = self.disks.iter().find(|disk| disk.node == *node);
            disk.context("the node with the newest replica is a survivor")?
                .log(*shard)
                .force_single_member(*replica, *node)?;
        }
        for disk in &self.disks {
            disk.local.journal.flush()?;
        }

        let version = MetadataVersion::new(self.begins_at.index.get());
        let base = self.disks[self.newest]
            .local
            .machine
            .as_ref()
            .context("the metadata state machine is open")?;
        let state = self.recovery.apply(base.state(), version);
        let member = |disk: &Disk| (disk.local.identity.replica(), disk.node);
        let voter = member(&self.disks[self.newest]);
        let learners: Vec<_> = self.disks.iter().map(member).filter(|it| *it != voter).collect();
        let applied = AppliedState {
            applied: Some(self.begins_at),
            membership: membership_since(self.begins_at, voter, &learners),
        };

        for disk in &mut self.disks {
            let machine =
                disk.local.machine.as_mut().context("the metadata state machine is open")?;
            machine.replace(state.clone(), applied.clone())?;
            disk.log(ShardId::METADATA).reset_to_checkpoint(self.begins_at, voter.0);
            disk.local.journal.flush()?;
        }

        let founders = state.image.founders.iter();
        let founders =
            founders.map(|(node, directory)| Founder { node: *node, directory: *directory });
        let founders: Vec<Founder> = founders.collect();
        for disk in &self.disks {
            disk.local.identity.end_recovery(cluster, founders.clone())?;
        }
        Ok(cluster)
    }

    /// Saves the reason, the report and the old metadata for later inspection.
    fn save_previous_state(&self, folder: &str) -> anyhow::Result<()> {
        let report = serde_json::to_vec_pretty(&self.report)?;
        let base = self.disks[self.newest]
            .local
            .machine
            .as_ref()
            .context("the metadata state machine is open")?;
        let metadata = base.state().to_json();
        let why = "quipu recover: this was cluster ";
        let why = format!("{why}{}, which could not start any more\n", self.report.cluster);

        for Disk { local, .. } in &self.disks {
            // Keep the files of the first run. A resumed run would save the half-recovered state.
            if !self.report.is_resumed {
                local.identity.keep(folder, METADATA_FILE, &metadata)?;
                local.identity.keep(folder, REPORT_FILE, &report)?;
                local.identity.keep(folder, REASON_FILE, why.as_bytes())?;
            }
        }
        Ok(())
    }
}

/// Returns the nodes whose addresses accept connections.
fn reachable_nodes(image: &Image, nodes: &[NodeId]) -> Vec<(NodeId, String)> {
    let answers = |node: &NodeId| {
        let record = image.nodes.get(node)?;
        let addresses = [&record.address_peer, &record.address_client];
        let answers = addresses.into_iter().find(|address| accepts_connections(address))?;
        Some((*node, answers.clone()))
    };
    std::thread::scope(|scope| {
        let asked: Vec<_> = nodes.iter().map(|node| scope.spawn(move || answers(node))).collect();
        asked.into_iter().filter_map(|asked| asked.join().ok().flatten()).collect()
    })
}

fn accepts_connections(address: &str) -> bool {
    let Ok(mut places) = address.to_socket_addrs() else { return false };
    places.any(|place| TcpStream::connect_timeout(&place, CONNECT_WAIT).is_ok())
}

fn is_left(disks: &[Disk], node: NodeId) -> bool {
    disks.iter().any(|disk| disk.node == node)
}

/// Whether the nodes with intact journals form a quorum of every shard. If so, they can start
/// without a recovery and then rebuild the replicas of the other nodes.
fn can_start(disks: &[Disk], newest: usize, image: &Image) -> anyhow::Result<bool> {
    let starts =
        |node: NodeId| disks.iter().any(|disk| disk.node == node && disk.damage().is_none());
    let mut shards = image.shards.iter().filter(|(shard, _)| !image.is_idle(**shard));
    let has_shards = shards.all(|(_, record)| record.has_majority_on(starts));
    Ok(has_shards && disks[newest].has_metadata_majority(starts)?)
}

/// Returns the cluster that all directories belong to, and the target cluster of an interrupted
/// recovery.
fn clusters(disks: &[Disk]) -> anyhow::Result<(ClusterId, Option<ClusterId>)> {
    let target = disks.iter().find_map(|disk| disk.local.identity.recovering());
    let mut old = None;
    for disk in disks {
        let cluster = disk.local.identity.cluster();
        let dir = disk.dir.display();
        if Some(cluster) == target {
            continue;
        }

        let known = *old.get_or_insert(cluster);
        ensure!(known == cluster, "{dir} belongs to cluster {cluster}, the others to {known}");
        let recovering = disk.local.identity.recovering();
        ensure!(
            recovering.is_none() || recovering == target,
            "{dir} was half recovered together with a different set of directories"
        );
    }
    Ok((old.or(target).unwrap_or_default(), target))
}

/// The replica of each shard with the most up-to-date log.
fn holders(disks: &[Disk], image: &Image) -> BTreeMap<ShardId, (ReplicaId, NodeId)> {
    let mut best: BTreeMap<ShardId, (EntryId, (ReplicaId, NodeId))> = BTreeMap::new();
    for disk in disks {
        for (shard, replica) in &disk.residents {
            let held = (*replica, disk.node);
            let Some(last) = disk.log(*shard).last() else { continue };
            if Recovery::is_replica(image, *shard, held) {
                let known = best.entry(*shard).or_insert((last, held));
                *known = (*known).max((last, held));
            }
        }
    }
    best.into_iter().map(|(shard, (_, held))| (shard, held)).collect()
}
