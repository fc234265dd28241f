//! Backup points: the state of all shards and of the metadata at one instant.
//!
//! `point.rs` takes one. Each leader then keeps a view of its shards (`views.rs`), whose contents
//! (`items.rs`) and batches a client reads from that node, even if it no longer leads.

mod items;
mod point;
mod views;

use std::sync::Arc;

use bytes::Bytes;
use quipu_metadata::MetadataError;
use quipu_node::error::RETRY_LATER;
use quipu_partition::ReadError;
use quipu_partition::archive::ArchiveError;
use quipu_runtime::{Deadline, run_blocking};
use quipu_shard::ViewedPartition;
use quipu_types::record::BatchHeader;
use quipu_types::{NodeId, Offset, OperationError, PartitionId, ShardId};

pub use items::{Item, Page};
pub(crate) use point::serve;
pub use point::{HOLD_MAX, Point};
pub(crate) use views::Views;

use self::views::View;
use crate::Hosting;

/// The reason why a call for a backup failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
pub enum BackupError {
    #[error("no backup point was taken, because {why}; check `quipu doctor`, and try again")]
    #[op(BackupPointFailed, effect = None)]
    Failed { why: String },
    #[error("node {node} cannot serve the backup point, because {why}")]
    #[op(BackupPointLost, effect = None)]
    Lost { node: NodeId, why: String },
    #[error("this node's view has no offset {from} of partition {partition} in shard {shard}")]
    #[op(Malformed, effect = None)]
    NotInView { shard: ShardId, partition: PartitionId, from: Offset },
    #[error("the node is at `limits.catch-up-rate`, or has no memory for the response")]
    #[op(Overloaded, effect = None, retry = RETRY_LATER)]
    Busy,
    #[error(
        "the cluster is being restored, so a backup would lack its topics; wait for `quipu backup \
         restore`, or run that again if it was interrupted"
    )]
    #[op(RestoreConflict, effect = None)]
    Restoring,
    #[error(transparent)]
    Metadata(#[from] MetadataError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

/// A read of stored batches from a view.
#[derive(Clone, Copy, Debug)]
pub struct Read {
    pub point: u64,
    pub shard: ShardId,
    pub partition: PartitionId,
    pub from: Offset,
    /// Maximum total size of the returned batches. The first batch is returned even if it is
    /// larger.
    pub bytes_max: usize,
}

/// The possible reasons why a node has no view of a backup point.
const DROPPED: &str = "it restarted, its disk is low, or the backup was idle for 5 minutes or \
                       displaced by newer ones";

impl Hosting {
    /// The contents of this node's view, from the item with this index.
    pub async fn describe_view(&self, point: u64, from: u64) -> Result<Page, BackupError> {
        let view = self.renew_view(point)?;
        let from = usize::try_from(from).unwrap_or(usize::MAX);
        let page = move || items::page(view.items.get_or_init(|| items::of_view(&view)), from);
        run_blocking(page).await.map_err(|_| self.point_lost("it is shutting down"))
    }

    /// Reads whole batches, up to the end of the view.
    pub async fn read_view(
        &self,
        read: Read,
        deadline: Deadline,
    ) -> Result<Vec<Bytes>, BackupError> {
        let Read { point, shard, partition, from, bytes_max } = read;
        let damages = &self.damages;
        let clock = &self.local.clock;

        let viewed = self
            .renew_view(point)?
            .shards
            .get(&shard)
            .and_then(|shard_view| shard_view.partition(partition))
            .filter(|viewed| {
                (viewed.progress.log_start()..=viewed.progress.high_watermark()).contains(&from)
            })
            .ok_or(BackupError::NotInView { shard, partition, from })?;

        let range = from..viewed.progress.high_watermark();
        // The client must receive an outage of the archive before its own timeout.
        let load_by = Some(Deadline::after(clock, deadline.remaining(clock) / 2));
        let handle = viewed.handle.clone();
        let batches = damages.read_stored(&self.local, handle, range, bytes_max, load_by).await;

        // These checks follow the read, because the files may have changed during it.
        let is_closed = viewed.handle.watch().has_changed().is_err();
        if is_closed {
            return Err(self.unreadable(partition, "was moved"));
        }
        if damages.is_replacing(partition)
            || self.renew_view(point)?.replaced.lock().contains(&partition)
        {
            return Err(self
                .unreadable(partition, "was damaged, and is replaced by another replica's copy"));
        }

        let batches = batches.map_err(|error| self.read_failure(partition, error))?;
        if may_lack_trimmed_records(&viewed, &batches) {
            return Err(self.unreadable(partition, "was trimmed"));
        }

        let bytes = batches.iter().map(Bytes::len).sum();
        let is_admitted = self.local.consensus.admit_bulk(bytes, deadline.remaining(clock)).await;
        if is_admitted { Ok(batches) } else { Err(BackupError::Busy) }
    }

    /// Returns the view of a backup point, and postpones its expiry.
    fn renew_view(&self, point: u64) -> Result<Arc<View>, BackupError> {
        self.damages.views.renew(point, &self.local.clock).ok_or_else(|| self.point_lost(DROPPED))
    }

    fn read_failure(&self, partition: PartitionId, error: ReadError) -> BackupError {
        if let ReadError::Archive(outage @ ArchiveError::Unavailable { .. }) = error {
            return outage.into();
        }
        self.unreadable(partition, &format!("cannot be read ({error})"))
    }

    fn unreadable(&self, partition: PartitionId, why: &str) -> BackupError {
        match self.local.image().topic_by_id(&partition.topic) {
            Some(topic) => {
                self.point_lost(&format!("partition {}/{} {why}", topic.name, partition.index))
            }
            None => self.point_lost("a topic was deleted"),
        }
    }

    fn point_lost(&self, why: &str) -> BackupError {
        BackupError::Lost { node: self.local.id, why: why.to_owned() }
    }
}

/// Whether records that were trimmed after the backup point may have been erased from the batches.
/// A view prevents that only in the segments that it holds.
fn may_lack_trimmed_records(viewed: &ViewedPartition, batches: &[Bytes]) -> bool {
    let handle = &viewed.handle;
    let log_start = handle.progress().log_start();
    let has_archive = handle.archive().end() > Offset::ZERO;
    if !has_archive || log_start == viewed.progress.log_start() {
        return false;
    }

    let mut headers = batches.iter().filter_map(|batch| BatchHeader::decode(batch));
    headers.any(|header| header.has_gaps() && header.base_offset < log_start)
}
