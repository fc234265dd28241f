//! The report of `quipu recover`: the data that a recovery would keep, and the data that may be
//! missing.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quipu_metadata::Image;
use quipu_types::{ClusterId, LogIndex, NodeId, ReplicaId, ShardId};
use serde::Serialize;

use super::disk::{self, Disk};
use super::is_survivor;

/// The data that a recovery would keep, and the data that may be missing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The old cluster id.
    pub cluster: ClusterId,
    /// Whether this run completes an interrupted recovery.
    pub is_resumed: bool,
    /// The nodes whose directories were given.
    pub survivors: Vec<Survivor>,
    /// All other nodes, which are removed permanently.
    pub lost_nodes: Vec<NodeId>,
    /// The lost nodes whose addresses accept connections, each with that address. These nodes may
    /// still be running.
    pub answering: Vec<(NodeId, String)>,
    /// The metadata, which is shard 0, and every shard with partitions or groups.
    pub shards: Vec<ShardReport>,
}

/// A surviving node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Survivor {
    pub node: NodeId,
    /// Its data directory.
    pub dir: PathBuf,
    /// When it last ran, to the minute; `None` if it did not record that.
    pub last_running: Option<String>,
    /// The damage to its journal that prevents it from starting.
    pub damage: Option<String>,
}

/// The surviving data of a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ShardReport {
    pub shard: ShardId,
    /// Its partitions, as `topic/index`.
    pub partitions: Vec<String>,
    /// Whether it hosts positions of consumer groups.
    pub has_groups: bool,
    /// The nodes that hosted it.
    pub replicas: Vec<NodeId>,
    /// The surviving replicas.
    pub held: Vec<Held>,
    /// The node with the newest surviving replica, from which the cluster continues.
    pub newest_on: Option<NodeId>,
    /// Which of its data may be missing.
    pub missing: Missing,
    /// The entries that the newest replica lost with its damaged journal. `None` if it lost none,
    /// or if the shard is missing nothing.
    pub lost: Option<LostTail>,
}

/// The progress of a surviving replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Held {
    pub node: NodeId,
    /// The index of its last entry.
    pub last_entry: LogIndex,
    /// The last entry that this replica knew to be committed. The lost nodes may have committed
    /// later entries.
    pub committed_entry: Option<LogIndex>,
}

/// Which data of a shard may be missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Missing {
    /// Nothing: a majority of its replicas survives.
    Nothing,
    /// The entries that the newest replica lost with its damaged journal and that no other replica
    /// has.
    Damaged,
    /// Entries that follow the newest surviving entry and that only the lost nodes acknowledged.
    /// The survivors cannot determine whether such entries existed.
    Newest,
    /// Everything: no replica survives, and the shard restarts empty.
    Everything,
}

/// The end of a log that was lost with a damaged journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LostTail {
    /// The first entry that is missing.
    pub first_entry: LogIndex,
    /// The last entry that is known to have existed; `None` if it is unknown whether any entries
    /// were lost.
    pub last_entry: Option<LogIndex>,
    /// The lost events of each partition of the shard.
    pub partitions: Vec<LostEvents>,
}

/// Events of a partition that are lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LostEvents {
    /// The partition, as `topic/index`.
    pub partition: String,
    /// The offset of the first event that may be missing, which is the end of the surviving data.
    pub first_offset: u64,
    /// How many of the lost events the damaged journal still contains, without those of
    /// transactions. There may have been more.
    pub readable: u64,
}

/// Builds the report of each shard, the metadata first.
pub(super) fn shards(
    disks: &[Disk],
    newest: usize,
    image: &Image,
    holders: &BTreeMap<ShardId, (ReplicaId, NodeId)>,
) -> anyhow::Result<Vec<ShardReport>> {
    let newest = &disks[newest];
    let missing = find_missing(disks, ShardId::METADATA, newest, |predicate| {
        newest.has_metadata_majority(predicate)
    })?;
    let mut reports = vec![ShardReport {
        shard: ShardId::METADATA,
        partitions: Vec::new(),
        has_groups: false,
        replicas: image.nodes.keys().copied().collect(),
        held: surviving_replicas(disks, ShardId::METADATA)?,
        newest_on: Some(newest.node),
        missing,
        lost: lost_tail(image, ShardId::METADATA, newest, missing)?,
    }];

    for (shard, record) in &image.shards {
        let partitions =
            image.partitions_of(*shard).map(|(id, topic)| format!("{}/{}", topic.name, id.index));
        let newest_on = holders.get(shard).map(|(_, node)| *node);
        let holder = disks.iter().find(|disk| Some(disk.node) == newest_on);
        let (missing, lost) = if image.is_idle(*shard) {
            (Missing::Nothing, None)
        } else if let Some(holder) = holder {
            let missing = find_missing(disks, *shard, holder, |predicate| {
                Ok(record.has_majority_on(predicate))
            })?;
            (missing, lost_tail(image, *shard, holder, missing)?)
        } else {
            (Missing::Everything, None)
        };

        reports.push(ShardReport {
            shard: *shard,
            partitions: partitions.collect(),
            has_groups: image.coordinator_shards.contains(shard),
            replicas: record.nodes(),
            held: surviving_replicas(disks, *shard)?,
            newest_on,
            missing,
            lost,
        });
    }
    Ok(reports)
}

fn surviving_replicas(disks: &[Disk], shard: ShardId) -> anyhow::Result<Vec<Held>> {
    let mut replicas = Vec::new();
    for disk in disks {
        if let Some(held) = disk.held(shard)? {
            replicas.push(held);
        }
    }
    Ok(replicas)
}

/// Determines which data the newest replica of a shard may be missing.
fn find_missing(
    disks: &[Disk],
    shard: ShardId,
    newest: &Disk,
    has_majority_on: impl Fn(&dyn Fn(NodeId) -> bool) -> anyhow::Result<bool>,
) -> anyhow::Result<Missing> {
    let newest_index = newest.log(shard).last().map(|last| last.index);
    // A replica is covered if it lost nothing, or lost only entries that the newest replica has.
    let is_covered = |disk: &Disk| {
        disk.lost(shard).is_none_or(|lost| lost.last.is_some() && lost.last <= newest_index)
    };
    let has_covered_replica = |node| disks.iter().any(|disk| disk.node == node && is_covered(disk));

    Ok(if has_majority_on(&has_covered_replica)? {
        Missing::Nothing
    } else if has_majority_on(&|node| is_survivor(disks, node))? {
        Missing::Damaged
    } else {
        Missing::Newest
    })
}

fn lost_tail(
    image: &Image,
    shard: ShardId,
    holder: &Disk,
    missing: Missing,
) -> anyhow::Result<Option<LostTail>> {
    if missing == Missing::Nothing {
        return Ok(None);
    }
    let Some(lost) = holder.lost(shard) else { return Ok(None) };

    let mut readable = BTreeMap::new();
    let mut partitions = Vec::new();
    if shard != ShardId::METADATA {
        disk::each_batch(lost, |partition, batch| {
            if !batch.header().is_transactional() {
                *readable.entry(partition).or_insert(0) += u64::from(batch.record_count());
            }
            Ok(())
        })?;
        let ends: BTreeMap<_, _> = holder.tally(shard)?.ends().collect();
        partitions.extend(image.partitions_of(shard).map(|(id, topic)| LostEvents {
            partition: format!("{}/{}", topic.name, id.index),
            first_offset: ends.get(&id).map_or(0, |end| end.get()),
            readable: readable.get(&id).copied().unwrap_or(0),
        }));
    }

    Ok(Some(LostTail { first_entry: lost.first, last_entry: lost.last, partitions }))
}
