//! Incremental snapshots: the batches that a follower is missing, plus a small amount of state
//! (docs/adr/2026-11-21-snapshots-staged.md).
//!
//! The leader sends each partition's state and end offset (the [`Manifest`]). The follower responds
//! with its own end offsets ([`Have`]), and the leader then sends the stored batches from those
//! offsets onward, in chunks. Committed bytes are the same on every replica, so building a snapshot
//! copies nothing, and data that the follower already has is not sent again. The byte layouts are
//! in `docs/formats/bundle.md`.

use quipu_types::Offset;

mod chunk;
mod have;
mod manifest;
mod receiver;
mod source;
mod stage;

pub(crate) use have::{Have, HaveRow};
pub(crate) use manifest::{Manifest, ManifestRow};
pub(crate) use receiver::Receiver;
pub(crate) use source::{Source, SourcePartition};
pub(crate) use stage::{StageReader, Staged, StagingSlot};

/// The first offset of a partition that the follower needs. Both sides compute the same value.
fn first_missing(row: &ManifestRow, have: &Have) -> Offset {
    // If the follower has the same instance of the partition, and its end offset is within the
    // leader's segments, the transfer continues from that offset.
    if let Some(follower) = have.row(row.partition)
        && follower.opened == row.opened
        && follower.high_watermark >= row.log_start.max(row.released_end)
    {
        return follower.high_watermark;
    }
    row.unarchived_start()
}
