//! The buffer between the fetch task and the reader, bounded in bytes.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use quipu_types::PartitionId;
use quipu_types::record::ValidatedBatch;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::{Error, Result};

/// Consecutive batches of one partition.
#[derive(Debug)]
pub(crate) struct Chunk {
    pub(crate) id: PartitionId,
    pub(crate) topic: Arc<str>,
    pub(crate) is_in_store: bool,
    /// The partition's generation in the plan at the time of the fetch.
    pub(crate) generation: u64,
    pub(crate) batches: VecDeque<ValidatedBatch>,
    /// First requested offset. The first batch may contain earlier records, which are skipped.
    pub(crate) from: u64,
    /// The offset after the last batch.
    pub(crate) next: u64,
    pub(crate) end: Option<u64>,
    /// Address of the node that sent the batches.
    pub(crate) address: Arc<str>,
    pub(crate) fetched_at: Instant,
    /// Releases the buffer space once the chunk has been read.
    pub(crate) reservation: Option<BufferReservation>,
}

/// A reservation of buffer space, released on drop.
#[derive(Debug)]
pub(crate) struct BufferReservation {
    /// Weak, because the output owns the chunks that are not read yet.
    output: Weak<Output>,
    id: PartitionId,
    bytes: usize,
}

impl Drop for BufferReservation {
    fn drop(&mut self) {
        let Some(output) = self.output.upgrade() else { return };
        output.buffered_bytes.fetch_sub(self.bytes, Ordering::AcqRel);

        let mut shares = output.shares();
        let remaining_bytes =
            shares.get(&self.id).map_or(0, |share| share.saturating_sub(self.bytes));
        if remaining_bytes == 0 {
            shares.remove(&self.id);
        } else {
            shares.insert(self.id, remaining_bytes);
        }
        drop(shares);

        output.freed.notify_one();
    }
}

/// Data that has been fetched but not yet read.
#[derive(Debug)]
pub(crate) struct Output {
    state: Mutex<State>,
    reader: AtomicWaker,
    buffered_bytes: AtomicUsize,
    /// [`Self::buffered_bytes`], broken down by partition.
    shares: Mutex<BTreeMap<PartitionId, usize>>,
    freed: Notify,
}

/// An error that does not end the output.
#[derive(Debug)]
struct Failure {
    /// The partition that it stopped, if any.
    id: Option<PartitionId>,
    error: Error,
}

fn partition_of(item: &Result<Chunk, Failure>) -> Option<PartitionId> {
    match item {
        Ok(chunk) => Some(chunk.id),
        Err(failure) => failure.id,
    }
}

fn belongs_to(item: &Result<Chunk, Failure>, id: PartitionId) -> bool {
    partition_of(item) == Some(id)
}

#[derive(Debug, Default)]
struct State {
    items: VecDeque<Result<Chunk, Failure>>,
    /// See [`Output::hold`].
    is_held: bool,
    /// Set when fetching has ended, either because it is complete or with an error.
    end: Option<Result<()>>,
}

impl Output {
    pub(crate) fn new() -> Self {
        Self {
            state: Mutex::default(),
            reader: AtomicWaker::new(),
            buffered_bytes: AtomicUsize::new(0),
            shares: Mutex::default(),
            freed: Notify::new(),
        }
    }

    /// Number of bytes fetched but not yet read.
    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffered_bytes.load(Ordering::Acquire)
    }

    /// Number of bytes of one partition fetched but not yet read.
    pub(crate) fn buffered_bytes_of(&self, id: PartitionId) -> usize {
        self.shares().get(&id).copied().unwrap_or(0)
    }

    /// Resolves after buffer space has been released.
    pub(crate) async fn freed(&self) {
        self.freed.notified().await;
    }

    pub(crate) fn put(self: &Arc<Self>, mut chunk: Chunk) {
        let bytes = chunk.batches.iter().map(|batch| batch.bytes().len()).sum();
        self.buffered_bytes.fetch_add(bytes, Ordering::AcqRel);
        let id = chunk.id;
        *self.shares().entry(id).or_default() += bytes;

        chunk.reservation = Some(BufferReservation { output: Arc::downgrade(self), id, bytes });
        self.lock().items.push_back(Ok(chunk));
        self.reader.wake();
    }

    /// Queues an error that stops one partition only.
    pub(crate) fn put_failure(&self, id: PartitionId, error: Error) {
        self.lock().items.push_back(Err(Failure { id: Some(id), error }));
        self.reader.wake();
    }

    /// Queues an error that concerns no particular partition. It is returned before any buffered
    /// record.
    pub(crate) fn interrupt(&self, error: Error) {
        self.lock().items.push_front(Err(Failure { id: None, error }));
        self.reader.wake();
    }

    /// Whether any item belongs to another partition than `id`.
    pub(super) fn has_other_than(&self, id: PartitionId) -> bool {
        self.lock().items.iter().any(|item| !belongs_to(item, id))
    }

    /// Takes back the unread rest of a chunk, and moves its partition behind all others.
    pub(super) fn postpone(&self, rest: Chunk) {
        let id = rest.id;
        let mut state = self.lock();
        state.items.push_front(Ok(rest));
        // The sort is stable, so each partition keeps its order.
        state.items.make_contiguous().sort_by_key(|item| belongs_to(item, id));
    }

    /// Withholds all items from the reader until [`Self::release_shuffled`] or [`Self::end`].
    pub(super) fn hold(&self) {
        self.lock().is_held = true;
    }

    /// Ends [`Self::hold`], with the partitions in random order.
    pub(super) fn release_shuffled(&self) {
        let random = RandomState::new();
        let mut state = self.lock();
        // The sort is stable, so each partition keeps its order. Interruptions stay in front.
        let items = state.items.make_contiguous();
        items.sort_by_key(|item| partition_of(item).map(|id| random.hash_one(id)));
        state.is_held = false;
        drop(state);

        self.reader.wake();
    }

    /// Discards the buffered data of one partition.
    pub(crate) fn discard(&self, id: PartitionId) {
        let mut state = self.lock();
        let (discarded, kept): (VecDeque<_>, VecDeque<_>) =
            state.items.drain(..).partition(|item| belongs_to(item, id));
        state.items = kept;
        drop(state);
        // Drop the discarded chunks outside the lock. This releases their buffer space.
        drop(discarded);
    }

    /// Ends the output. Buffered items can still be read.
    pub(crate) fn end(&self, end: Result<()>) {
        self.lock().end.get_or_insert(end);
        self.reader.wake();
    }

    /// Returns the next chunk, or `None` at the end. The final error is followed by `None`.
    pub(crate) fn poll_take(&self, context: &mut Context<'_>) -> Poll<Option<Result<Chunk>>> {
        self.reader.register(context.waker());
        let mut state = self.lock();
        if state.is_held && state.end.is_none() {
            return Poll::Pending;
        }
        if let Some(item) = state.items.pop_front() {
            return Poll::Ready(Some(item.map_err(|failure| failure.error)));
        }

        let Some(end) = state.end.take() else { return Poll::Pending };
        // An error is returned only once.
        state.end = Some(Ok(()));
        match end {
            Ok(()) => Poll::Ready(None),
            Err(error) => Poll::Ready(Some(Err(error))),
        }
    }

    fn shares(&self) -> MutexGuard<'_, BTreeMap<PartitionId, usize>> {
        self.shares.lock()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

#[cfg(test)]
mod tests {
    use futures::task::noop_waker;
    use quipu_types::{PartitionIndex, TopicId};

    use super::*;

    fn chunk(index: u32) -> Chunk {
        Chunk {
            id: PartitionId::new(TopicId::default(), PartitionIndex::new(index)),
            topic: "fees".into(),
            is_in_store: false,
            generation: 0,
            batches: VecDeque::new(),
            from: 0,
            next: 0,
            end: None,
            address: "n1:1".into(),
            fetched_at: Instant::now(),
            reservation: None,
        }
    }

    #[test]
    fn an_error_comes_after_the_records_before_it_and_then_the_end() {
        let output = Arc::new(Output::new());
        let waker = noop_waker();
        let mut context = Context::from_waker(&waker);
        assert!(output.poll_take(&mut context).is_pending());
        output.put(chunk(3));
        output.end(Err(Error::Closed));
        let first = output.poll_take(&mut context);
        assert!(matches!(first, Poll::Ready(Some(Ok(chunk))) if chunk.id.index.get() == 3));
        assert!(matches!(output.poll_take(&mut context), Poll::Ready(Some(Err(_)))));
        assert!(matches!(output.poll_take(&mut context), Poll::Ready(None)));
    }

    #[test]
    fn held_chunks_are_released_in_the_order_of_their_partition() {
        let output = Arc::new(Output::new());
        let waker = noop_waker();
        let mut context = Context::from_waker(&waker);
        output.hold();
        for from in 0..3 {
            output.put(Chunk { from, ..chunk(3) });
            output.put(Chunk { from, ..chunk(4) });
        }
        assert!(output.poll_take(&mut context).is_pending());

        output.release_shuffled();

        for from in [0, 1, 2, 0, 1, 2] {
            let taken = output.poll_take(&mut context);
            assert!(matches!(taken, Poll::Ready(Some(Ok(chunk))) if chunk.from == from));
        }
    }

    #[test]
    fn unread_chunks_are_freed_with_their_output() {
        let output = Arc::new(Output::new());
        output.put(chunk(3));
        assert!(Arc::into_inner(output).is_some());
    }

    #[test]
    fn discarding_a_partition_keeps_the_chunks_of_other_partitions() {
        let output = Arc::new(Output::new());
        let waker = noop_waker();
        let mut context = Context::from_waker(&waker);
        output.put(chunk(3));
        output.put_failure(chunk(3).id, Error::Closed);
        output.put(chunk(4));
        output.discard(chunk(3).id);
        let first = output.poll_take(&mut context);
        assert!(matches!(first, Poll::Ready(Some(Ok(chunk))) if chunk.id.index.get() == 4));
        assert!(output.poll_take(&mut context).is_pending());
    }
}
