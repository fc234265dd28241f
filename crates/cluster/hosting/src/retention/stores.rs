//! Keeps retention from passing the held streams of a store.

use std::sync::OnceLock;

use futures::future::BoxFuture;
use quipu_partition::retention::Cut;
use quipu_partition::{HeldByStream, PartitionHandle};
use quipu_types::{Offset, PartitionId};

/// The first offset of a held stream that a trim would pass, or the reason why it is unknown.
pub(crate) type Answer = Result<Option<Offset>, String>;
pub(crate) type FindFloor =
    Box<dyn Fn(PartitionId, Offset) -> BoxFuture<'static, Answer> + Send + Sync>;
/// No store is trimmed until it is set.
pub(crate) type StreamFloor = OnceLock<FindFloor>;

/// The part of a cut that no stream holds. Successive cuts would reach `expired_to`.
pub(super) async fn unheld_part(
    streams: &StreamFloor,
    handle: &PartitionHandle,
    cut: Cut,
    expired_to: Offset,
) -> Option<Cut> {
    let partition = handle.id();
    let find_floor = streams.get()?;
    match find_floor(partition, cut.to).await {
        Ok(None) => {
            handle.set_held_by_stream(None);
            Some(cut)
        }
        Ok(Some(floor)) => {
            let bytes = handle.retained_bytes_between(floor, expired_to);
            let all_bytes =
                handle.retained_bytes_between(floor, handle.progress().high_watermark());
            let held = HeldByStream::new(floor, bytes, all_bytes.saturating_sub(bytes));
            handle.set_held_by_stream(Some(held));
            cut.below(floor, handle.retained_bytes_between(floor, cut.to))
        }
        Err(error) => {
            tracing::warn!(%partition, %error, "retention waits, because the held streams are unknown");
            None
        }
    }
}
