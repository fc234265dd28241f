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
use quipu_delivery::{Command as QueueCommand, Target};
use quipu_metadata::{Founder, Image, Recovery};
use quipu_shard::Command;
use quipu_types::record::ValidatedBatch;
use quipu_types::{
    ClusterId, EntryId, LogIndex, MetadataVersion, NodeId, PartitionId, ReplicaId, ShardId, Term,
    TimestampMs,
};

use disk::Disk;
pub use report::{Held, LostEvents, LostTail, Missing, Report, ShardReport, Survivor};

/// The number of metadata versions that recovery skips. The lost nodes may have assigned them
/// already, and clients rely on version numbers not being reused.
const VERSIONS_SKIPPED: u64 = 1 << 20;
/// Connect timeout for probing a node that is about to be removed.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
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

/// What a damaged journal still has of a partition.
pub enum LostWrite {
    Batch(ValidatedBatch),
    /// `target` is `ticket HASH` or `offset NUMBER`.
    Cancellation {
        due: TimestampMs,
        target: String,
    },
}

fn lost_writes(command: Command) -> Option<(PartitionId, Vec<LostWrite>)> {
    if let Command::Append { partition, batch } = command {
        return Some((partition, vec![LostWrite::Batch(batch)]));
    }
    let Command::Queue { partition, command: QueueCommand::Cancel { targets, .. } } = command
    else {
        return None;
    };
    let writes = targets.into_iter().map(|(due, target)| {
        let target = match target {
            Target::Ticket(hash) => format!("ticket {hash}"),
            Target::Offset(offset) => format!("offset {offset}"),
        };
        LostWrite::Cancellation { due, target }
    });
    Some((partition, writes.collect()))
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
        let mut disks = open_disks(dirs, without_journal)?;
        let (cluster, target) = clusters(&disks)?;

        let mut last_entries = Vec::new();
        for disk in &mut disks {
            let log = disk.log(ShardId::METADATA);
            last_entries.push(disk.machine_mut()?.catch_up(&log)?);
        }

        let newest = (0..disks.len())
            .max_by_key(|index| last_entries[*index])
            .context("name a directory")?;
        let image = disks[newest].local.images.image();
        for Disk { node, dir, local, .. } in &disks {
            ensure!(
                image.known_directory(*node) == Some(local.identity.directory()),
                "{} is not the directory that the cluster has on record for node {node}: leave it \
                 out",
                dir.display()
            );
        }

        let holders = newest_replicas(&disks, &image);
        let lost_nodes: Vec<NodeId> =
            image.nodes.keys().copied().filter(|it| !is_survivor(&disks, *it)).collect();
        let report = Report {
            cluster,
            answering: reachable_nodes(&image, &lost_nodes)?,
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

        let begins_at = first_new_entry(&disks, last_entries[newest])?;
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

    /// Calls `visit` with the topic and partition of every missing write that a damaged journal
    /// still contains. These writes cannot be applied, because earlier entries are lost. Blocks.
    ///
    /// # Errors
    /// Fails if the batches cannot be read, or if `visit` fails.
    pub fn readable_events(
        &self,
        mut visit: impl FnMut(&str, u32, LostWrite) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let image = self.disks[self.newest].local.images.image();
        for shard in &self.report.shards {
            let has_lost_events =
                shard.lost.as_ref().is_some_and(|lost| !lost.partitions.is_empty());
            if !has_lost_events {
                continue;
            }

            let disk = self.disks.iter().find(|disk| Some(disk.node) == shard.newest_on);
            let lost = disk
                .and_then(|disk| disk.lost(shard.shard))
                .context("the report lists lost entries for this shard")?;
            disk::each_command(lost, |command| {
                let Some((partition, writes)) = lost_writes(command) else { return Ok(()) };
                // The events of a deleted topic are no longer needed.
                let Some(topic) = image.topic_by_id(&partition.topic) else { return Ok(()) };
                writes
                    .into_iter()
                    .try_for_each(|it| visit(topic.name.as_str(), partition.index.get(), it))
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
            let disk = self
                .disks
                .iter()
                .find(|disk| disk.node == *node)
                .context("the node with the newest replica is a survivor")?;
            disk.log(*shard).force_single_member(*replica, *node)?;
        }
        for disk in &self.disks {
            disk.local.journal.flush()?;
        }

        let founders = self.replace_metadata()?;
        for disk in &self.disks {
            disk.local.identity.end_recovery(cluster, founders.clone())?;
        }
        Ok(cluster)
    }

    /// Writes the metadata of the new cluster to every disk, with the newest disk as the only voter.
    /// Returns the founders of the new cluster.
    fn replace_metadata(&mut self) -> anyhow::Result<Vec<Founder>> {
        let version = MetadataVersion::new(self.begins_at.index.get());
        let state = self.recovery.apply(self.disks[self.newest].machine()?.state(), version);

        let member = |disk: &Disk| (disk.local.identity.replica(), disk.node);
        let voter = member(&self.disks[self.newest]);
        let learners: Vec<_> = self.disks.iter().map(member).filter(|it| *it != voter).collect();
        let applied = AppliedState {
            applied: Some(self.begins_at),
            membership: membership_since(self.begins_at, voter, &learners),
        };

        let (voter_replica, _) = voter;
        for disk in &mut self.disks {
            disk.machine_mut()?.replace(state.clone(), applied.clone())?;
            disk.log(ShardId::METADATA).reset_to_checkpoint(self.begins_at, voter_replica);
            disk.local.journal.flush()?;
        }

        let founders = state
            .image
            .founders
            .iter()
            .map(|(node, directory)| Founder { node: *node, directory: *directory })
            .collect();
        Ok(founders)
    }

    /// Saves the reason, the report and the old metadata for later inspection.
    fn save_previous_state(&self, folder: &str) -> anyhow::Result<()> {
        // Keep the files of the first run. A resumed run would save the half-recovered state.
        if self.report.is_resumed {
            return Ok(());
        }

        let report = serde_json::to_vec_pretty(&self.report)?;
        let metadata = self.disks[self.newest].machine()?.state().to_json();
        let cluster = self.report.cluster;
        let reason =
            format!("quipu recover: this was cluster {cluster}, which could not start any more\n");

        for Disk { local, .. } in &self.disks {
            local.identity.save_in_quarantine(folder, METADATA_FILE, &metadata)?;
            local.identity.save_in_quarantine(folder, REPORT_FILE, &report)?;
            local.identity.save_in_quarantine(folder, REASON_FILE, reason.as_bytes())?;
        }
        Ok(())
    }
}

/// Opens the directories, which must belong to different nodes. Returns them sorted by node id.
fn open_disks(dirs: &[PathBuf], without_journal: bool) -> anyhow::Result<Vec<Disk>> {
    let mut disks = Vec::new();
    let mut canonical_dirs = BTreeSet::new();
    for dir in dirs {
        // If the path cannot be resolved, opening the directory reports why.
        let canonical_dir = std::fs::canonicalize(dir).unwrap_or_else(|_| dir.clone());
        let is_first = canonical_dirs.insert(canonical_dir);
        ensure!(is_first, "{} is named twice: name it once", dir.display());
        disks.push(Disk::open(dir, without_journal)?);
    }

    disks.sort_by_key(|disk| disk.node);
    if let Some([first, second]) = disks.windows(2).find(|pair| pair[0].node == pair[1].node) {
        let node = first.node;
        let first = first.dir.display();
        let second = second.dir.display();
        bail!(
            "{first} and {second} both belong to node {node}: one is a copy; name only the \
             original"
        );
    }
    Ok(disks)
}

/// The entry at which the new metadata log begins, after an old log that ends at `last_entry`. Its
/// term is above every term that a survivor knows.
fn first_new_entry(disks: &[Disk], last_entry: Option<EntryId>) -> anyhow::Result<EntryId> {
    let last_term = last_entry.map_or(0, |entry| entry.term.get());
    let mut term = Term::new(last_term + 1);
    for disk in disks {
        term = term.max(disk.log(ShardId::METADATA).next_term()?);
    }

    let last_index = last_entry.map_or(0, |entry| entry.index.get());
    Ok(EntryId::new(term, LogIndex::new(last_index + VERSIONS_SKIPPED)))
}

/// Returns the nodes whose addresses accept connections.
fn reachable_nodes(image: &Image, nodes: &[NodeId]) -> anyhow::Result<Vec<(NodeId, String)>> {
    std::thread::scope(|scope| {
        let mut probes = Vec::new();
        for &node in nodes {
            let probe = move || reachable_address(image, node);
            let thread = std::thread::Builder::new().spawn_scoped(scope, probe);
            probes.push((node, thread.context("start a thread to probe the lost nodes")?));
        }

        let mut reachable = Vec::new();
        for (node, probe) in probes {
            if let Ok(Some(address)) = probe.join() {
                reachable.push((node, address));
            }
        }
        Ok(reachable)
    })
}

/// The first of a node's addresses that accepts connections.
fn reachable_address(image: &Image, node: NodeId) -> Option<String> {
    let record = image.nodes.get(&node)?;
    [&record.address_peer, &record.address_client]
        .into_iter()
        .find(|address| accepts_connections(address))
        .cloned()
}

fn accepts_connections(address: &str) -> bool {
    let Ok(mut addresses) = address.to_socket_addrs() else { return false };
    addresses.any(|resolved| TcpStream::connect_timeout(&resolved, CONNECT_TIMEOUT).is_ok())
}

fn is_survivor(disks: &[Disk], node: NodeId) -> bool {
    disks.iter().any(|disk| disk.node == node)
}

/// Whether the nodes with intact journals form a quorum of every shard. If so, they can start
/// without a recovery and then rebuild the replicas of the other nodes.
fn can_start(disks: &[Disk], newest: usize, image: &Image) -> anyhow::Result<bool> {
    let is_intact =
        |node: NodeId| disks.iter().any(|disk| disk.node == node && disk.damage().is_none());
    let mut shards = image.shards.iter().filter(|(shard, _)| !image.is_idle(**shard));
    let has_shard_majorities = shards.all(|(_, record)| record.has_majority_on(is_intact));
    Ok(has_shard_majorities && disks[newest].has_metadata_majority(is_intact)?)
}

/// Returns the cluster that all directories belong to, and the target cluster of an interrupted
/// recovery.
fn clusters(disks: &[Disk]) -> anyhow::Result<(ClusterId, Option<ClusterId>)> {
    let target = disks.iter().find_map(|disk| disk.local.identity.recovering());
    let mut old_cluster = None;
    for disk in disks {
        let cluster = disk.local.identity.cluster();
        let dir = disk.dir.display();
        if Some(cluster) == target {
            continue;
        }

        let known = *old_cluster.get_or_insert(cluster);
        ensure!(known == cluster, "{dir} belongs to cluster {cluster}, the others to {known}");
        let recovering = disk.local.identity.recovering();
        ensure!(
            recovering.is_none() || recovering == target,
            "{dir} was half recovered together with a different set of directories"
        );
    }
    Ok((old_cluster.or(target).unwrap_or_default(), target))
}

/// The replica of each shard with the most up-to-date log.
fn newest_replicas(disks: &[Disk], image: &Image) -> BTreeMap<ShardId, (ReplicaId, NodeId)> {
    let mut candidates: BTreeMap<ShardId, (EntryId, ReplicaId, NodeId)> = BTreeMap::new();
    for disk in disks {
        for &(shard, replica) in &disk.residents {
            let Some(last_entry) = disk.log(shard).last() else { continue };
            if !Recovery::is_replica(image, shard, (replica, disk.node)) {
                continue;
            }

            // The later last entry wins, and the higher replica id breaks a tie.
            let candidate = (last_entry, replica, disk.node);
            if candidates.get(&shard).is_none_or(|best| candidate > *best) {
                candidates.insert(shard, candidate);
            }
        }
    }
    candidates.into_iter().map(|(shard, (_, replica, node))| (shard, (replica, node))).collect()
}
