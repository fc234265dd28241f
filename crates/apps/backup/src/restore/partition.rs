//! Sends the batches and checkpoints of partitions to their leaders.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::{Stream, StreamExt, TryStreamExt, stream};
use quipu_proto::v1;
use quipu_proto::v1::restore_request::Step;
use quipu_types::{Offset, PartitionId};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::error::RestoreError;
use super::plan::Plan;
use super::steps::{CALLS_MAX, run_stage};
use super::window::Window;
use crate::error::{Error, Observer, Result};
use crate::manifest::Partition;
use crate::reader::PartitionReader;

/// Maximum size of the batches in one restore request. A larger batch is sent alone.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum number of requests in flight for one partition.
const PIECES_MAX: usize = 16;
/// The most that one partition reserves of [`BUDGET_BYTES`]. However large a partition is, only one
/// of its objects is in memory at a time.
const LARGE_BYTES: u32 = 8 << 20;
/// Memory budget of all partitions that are restored concurrently.
const BUDGET_BYTES: usize = 4 * LARGE_BYTES as usize;

pub(super) struct Transfer<'a> {
    plan: &'a Plan,
    observer: &'a dyn Observer,
    budget: Semaphore,
    window: Window,
    done_bytes: AtomicU64,
    total_bytes: u64,
}

impl<'a> Transfer<'a> {
    pub(super) fn new(plan: &'a Plan, observer: &'a dyn Observer) -> Self {
        let budget = Semaphore::new(BUDGET_BYTES);
        let done_bytes = AtomicU64::new(0);
        Self {
            plan,
            observer,
            budget,
            window: Window::new(),
            done_bytes,
            total_bytes: plan.bytes(),
        }
    }

    /// Restores all partitions. `topic_ids` are the new ids of the plan's topics. Returns the
    /// smallest offset gap of any partition.
    ///
    /// Completing a partition fixes its gap. So all are copied first, which also reveals the gap
    /// that an interrupted run has used.
    pub(super) async fn run(&self, topic_ids: &[Bytes]) -> Result<u64, RestoreError> {
        let partitions = || {
            stream::iter(self.plan.topics.iter().zip(topic_ids).flat_map(|(topic, topic_id)| {
                let partitions = topic.saved.ids().zip(&topic.saved.partitions);
                partitions.map(move |(id, saved)| (topic_id, id, saved))
            }))
        };

        let copies = partitions().map(|(topic_id, id, saved)| self.copy(topic_id, id, saved));
        let gaps: Vec<_> = copies.buffer_unordered(CALLS_MAX).try_collect().await?;
        let gap = gaps.iter().copied().fold(self.plan.offset_gap, u64::max);

        let smallest = &AtomicU64::new(gap);
        let completions = partitions().map(|(topic_id, id, saved)| async move {
            let stored_gap = self.complete(topic_id, id, saved, gap).await?;
            smallest.fetch_min(stored_gap, Ordering::Relaxed);
            Ok::<_, Error>(())
        });
        run_stage(self.observer, "completing partitions", gaps.len(), completions).await?;
        Ok(smallest.load(Ordering::Relaxed))
    }

    /// Sends the missing batches. Returns the gap that an earlier run has left.
    async fn copy(
        &self,
        topic_id: &Bytes,
        id: PartitionId,
        saved: &Partition,
    ) -> Result<u64, RestoreError> {
        let Plan { steps, repository, erasures, is_resumed, request, .. } = self.plan;
        let send = |batches, is_pipelined| {
            steps.send(Step::Partition(v1::RestorePartition {
                batches,
                is_pipelined,
                ..step(topic_id, id, saved)
            }))
        };

        // A request without batches only reports how far an earlier run has got.
        let status = if *is_resumed {
            send(Bytes::new(), false).await?
        } else {
            v1::RestoreResponse::default()
        };
        let gap = status.end.saturating_sub(saved.end.get());
        if status.is_complete && gap < request.offset_gap_min() {
            return Err(RestoreError::GapIsFinal(gap));
        }

        let from = Offset::new(status.end);
        let objects = || saved.objects.iter();
        self.add_progress(objects().filter(|it| it.end <= from).map(|it| it.bytes).sum());
        let mut remaining_bytes: u64 =
            objects().filter(|it| it.end > from).map(|it| it.bytes).sum();
        let budget_bytes = u32::try_from(remaining_bytes).unwrap_or(u32::MAX).min(LARGE_BYTES);
        // The semaphore is never closed, so this cannot fail.
        let _permit = self.budget.acquire_many(budget_bytes).await.ok();

        let reader = PartitionReader::new(repository, id, saved, erasures, from);
        let window = &self.window;
        // Pieces reserve their bytes in order, because the leader lets each wait for the one before.
        let reserved = pieces(reader).and_then(|piece: Bytes| async move {
            let permit = window.reserve(piece.len()).await;
            Ok((piece, permit))
        });

        let mut is_pipelined = false;
        let requests = reserved.map_ok(|(piece, permit)| {
            let bytes = piece.len() as u64;
            let response = send(piece, is_pipelined);
            is_pipelined = true;
            async move {
                let sent_at = Instant::now();
                response.await?;
                window.release(permit, sent_at.elapsed());
                Ok::<_, Error>(bytes)
            }
        });

        let mut stored = Box::pin(requests.try_buffered(PIECES_MAX));
        while let Some(bytes) = stored.try_next().await? {
            let piece_bytes = remaining_bytes.min(bytes);
            remaining_bytes -= piece_bytes;
            self.add_progress(piece_bytes);
        }
        self.add_progress(remaining_bytes);
        Ok(gap)
    }

    /// Returns the partition's gap, which an earlier run may have fixed.
    async fn complete(
        &self,
        topic_id: &Bytes,
        id: PartitionId,
        saved: &Partition,
        offset_gap: u64,
    ) -> Result<u64> {
        let checkpoint = Some(saved.checkpoint.clone());
        let end = saved.end.plus(self.plan.request.offset_gap_min());
        let request = v1::RestorePartition { checkpoint, offset_gap, ..step(topic_id, id, saved) };
        let response = self.plan.steps.send(Step::Partition(request)).await?;

        if !response.is_complete || response.end < end.get() {
            let what = format!("the end {} for a partition that reaches {end}", response.end);
            return Err(Error::InvalidResponse { what });
        }
        Ok(response.end - saved.end.get())
    }

    fn add_progress(&self, bytes: u64) {
        let bytes_before = self.done_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.observer.progress(bytes_before + bytes, self.total_bytes);
    }
}

fn step(topic_id: &Bytes, id: PartitionId, saved: &Partition) -> v1::RestorePartition {
    v1::RestorePartition {
        topic_id: topic_id.clone(),
        partition: id.index.get(),
        log_start: saved.log_start.get(),
        leader_epoch: saved.leader_epoch.get(),
        ..v1::RestorePartition::default()
    }
}

fn pieces(reader: PartitionReader) -> impl Stream<Item = Result<Bytes>> {
    stream::try_unfold((reader, None), |(mut reader, mut carried)| async move {
        let piece = next_piece(&mut reader, &mut carried).await?;
        Ok::<_, Error>(if piece.is_empty() { None } else { Some((piece, (reader, carried))) })
    })
}

/// The next batches, or nothing at the end. `carried` is a batch that did not fit.
async fn next_piece(reader: &mut PartitionReader, carried: &mut Option<Bytes>) -> Result<Bytes> {
    let mut piece = carried.take().map_or_else(Vec::new, |batch| batch.to_vec());
    while let Some(batch) = reader.next().await? {
        if !piece.is_empty() && piece.len() + batch.bytes().len() > PIECE_BYTES {
            *carried = Some(batch.bytes().clone());
            break;
        }
        piece.extend_from_slice(batch.bytes());
    }
    Ok(piece.into())
}
