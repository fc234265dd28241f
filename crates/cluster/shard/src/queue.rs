//! The queue of commands waiting to be bundled. It keeps call order within a partition and is fair
//! between partitions.
//!
//! It uses deficit round robin (Shreedhar & Varghese 1995): each partition in turn may dequeue a
//! quantum of bytes, so that a partition with large batches does not starve a partition with small
//! batches.

use std::collections::{HashMap, VecDeque};

use parking_lot::Mutex;
use quipu_types::PartitionId;
use tokio::sync::{Notify, OwnedSemaphorePermit};

#[cfg(test)]
mod tests;

/// The bytes that a partition may take from the queue in one turn: a sixteenth of a bundle.
const QUANTUM_BYTES: usize = 64 << 10;

/// A queue that is fair between partitions. No locks, no tasks.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    lanes: HashMap<PartitionId, Lane<T>>,
    /// Partitions with queued items, in round-robin order. The partition at the front is served
    /// next.
    ring: VecDeque<PartitionId>,
    bytes: usize,
    len: usize,
}

#[derive(Debug)]
struct Lane<T> {
    /// Each item with its size in bytes.
    items: VecDeque<(usize, T)>,
    /// How much the partition may still dequeue before its turn ends.
    credit_bytes: usize,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { lanes: HashMap::new(), ring: VecDeque::new(), bytes: 0, len: 0 }
    }
}

impl<T> FairQueue<T> {
    /// Total bytes queued.
    pub(crate) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether the queue is empty.
    pub(crate) const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Adds an item after the queued items of the same partition.
    pub(crate) fn push(&mut self, partition: PartitionId, bytes: usize, item: T) {
        let lane = self.lanes.entry(partition).or_insert_with(|| {
            self.ring.push_back(partition);
            Lane { items: VecDeque::new(), credit_bytes: QUANTUM_BYTES }
        });
        lane.items.push_back((bytes, item));
        self.bytes += bytes;
        self.len += 1;
    }

    /// Removes and returns the next item in round-robin order, unless it is larger than `bytes_left`.
    pub(crate) fn pop(&mut self, bytes_left: usize) -> Option<(usize, T)> {
        loop {
            let partition = *self.ring.front()?;
            let lane =
                self.lanes.get_mut(&partition).expect("every partition in the ring has a lane");
            let &(bytes, _) = lane.items.front().expect("an empty lane is removed");

            if bytes > lane.credit_bytes {
                lane.credit_bytes += QUANTUM_BYTES;
                self.ring.rotate_left(1);
                continue;
            }
            if bytes > bytes_left {
                return None;
            }

            lane.credit_bytes -= bytes;
            let (_, item) =
                lane.items.pop_front().expect("the lane was just checked to be non-empty");
            if lane.items.is_empty() {
                self.lanes.remove(&partition);
                self.ring.pop_front();
            }

            self.bytes -= bytes;
            self.len -= 1;

            debug_assert_eq!(self.ring.len(), self.lanes.len(), "every lane gets its turn");
            debug_assert_eq!(self.is_empty(), self.lanes.is_empty(), "every item is counted");
            debug_assert!(!self.is_empty() || self.bytes == 0, "an empty queue has no bytes");
            return Some((bytes, item));
        }
    }
}

/// The queue between callers and the bundler.
#[derive(Debug)]
pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    filled: Notify,
}

#[derive(Debug)]
struct State<T> {
    waiting: FairQueue<T>,
    is_closed: bool,
}

/// Reserved capacity in a shard's queue. Dropping it releases the capacity.
#[derive(Debug)]
pub struct Permit {
    pub(crate) _capacity: OwnedSemaphorePermit,
}

/// Why the queue rejected an item.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum PushError {
    /// The bundler has exited.
    Closed,
    /// `bytes_max` would be exceeded.
    Full,
}

impl<T> Queue<T> {
    /// An empty queue.
    pub(crate) fn new() -> Self {
        let state = State { waiting: FairQueue::default(), is_closed: false };
        Self { state: Mutex::new(state), filled: Notify::new() }
    }

    /// Adds an item, unless more than `bytes_max` would be queued.
    pub(crate) fn push(
        &self,
        partition: PartitionId,
        bytes: usize,
        item: T,
        bytes_max: usize,
    ) -> Result<(), PushError> {
        let mut state = self.lock();
        if state.is_closed {
            return Err(PushError::Closed);
        }
        if !state.waiting.is_empty() && state.waiting.bytes() + bytes > bytes_max {
            return Err(PushError::Full);
        }

        state.waiting.push(partition, bytes, item);
        drop(state);
        self.filled.notify_one();
        Ok(())
    }

    /// Removes and returns up to `count_max` items that together have at most `bytes_max` bytes.
    /// The first item is returned regardless of its size.
    pub(crate) fn take(&self, count_max: usize, bytes_max: usize) -> Vec<T> {
        let mut state = self.lock();
        let mut items = Vec::new();
        let mut bytes_left = bytes_max;
        while items.len() < count_max {
            let item_bytes_max = if items.is_empty() { usize::MAX } else { bytes_left };
            let Some((bytes, item)) = state.waiting.pop(item_bytes_max) else { break };
            bytes_left = bytes_left.saturating_sub(bytes);
            items.push(item);
        }
        items
    }

    /// Total bytes queued.
    pub(crate) fn bytes(&self) -> usize {
        self.lock().waiting.bytes()
    }

    /// Resolves when the queue is not empty. Cancel-safe, because it removes nothing.
    pub(crate) async fn filled(&self) {
        loop {
            if !self.lock().waiting.is_empty() {
                return;
            }
            self.filled.notified().await;
        }
    }

    /// Closes the queue and returns the queued items.
    pub(crate) fn close(&self) -> Vec<T> {
        self.lock().is_closed = true;
        self.take(usize::MAX, usize::MAX)
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, State<T>> {
        self.state.lock()
    }
}
