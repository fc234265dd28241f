//! Keeps loaded pieces in memory by pinning them.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use quipu_partition::archive::Piece;
use quipu_types::TopicId;

use super::READER_GRACE;
use super::shares::Reader;
use super::unread::Unread;
use crate::metrics;

/// An eviction sorts all pieces, so it frees one in this many parts of the cache.
const EVICTION_PARTS: u64 = 16;

pub(super) struct Cache {
    capacity_bytes: u64,
    bytes: u64,
    slots: Vec<Slot>,
}

struct Slot {
    piece: Arc<Piece>,
    loaded_for: Reader,
    loaded_at: Duration,
}

impl Slot {
    /// Whether a reader is expected to read the piece soon.
    fn is_awaited(&self, now: Duration) -> bool {
        now < self.loaded_at + READER_GRACE && !self.piece.is_used()
    }
}

impl Cache {
    pub(super) const fn new(capacity_bytes: u64) -> Self {
        Self { capacity_bytes, bytes: 0, slots: Vec::new() }
    }

    /// Adds the pieces that should not be evicted before their first use.
    pub(super) fn count_awaited(&self, unread: &mut Unread, now: Duration) {
        for slot in self.slots.iter().filter(|slot| slot.is_awaited(now)) {
            unread.add(&slot.loaded_for, slot.piece.memory_bytes());
        }
    }

    pub(super) const fn capacity_bytes(&self) -> u64 {
        self.capacity_bytes
    }

    pub(super) fn insert(&mut self, pieces: &[Arc<Piece>], reader: &Reader, now: Duration) {
        for piece in pieces {
            // A larger piece would evict all others, and then itself.
            if piece.memory_bytes() <= self.bytes_after_eviction() {
                self.bytes += piece.memory_bytes();
                let piece = Arc::clone(piece);
                self.slots.push(Slot { piece, loaded_for: reader.clone(), loaded_at: now });
            }
        }

        if self.bytes > self.capacity_bytes {
            self.evict(now);
        }
        metrics::set_cache_bytes(self.bytes);
    }

    pub(super) fn forget(&mut self, topic: TopicId) {
        self.slots.retain(|slot| slot.piece.key().partition.topic != topic);
        self.bytes = self.slots.iter().map(|slot| slot.piece.memory_bytes()).sum();
        metrics::set_cache_bytes(self.bytes);
    }

    /// Evicts the least recently used pieces, and awaited ones last.
    fn evict(&mut self, now: Duration) {
        // The keys are cached because readers change them during the sort.
        self.slots
            .sort_by_cached_key(|slot| Reverse((slot.is_awaited(now), slot.piece.last_use())));

        while self.bytes > self.bytes_after_eviction() {
            let slot = self.slots.pop().expect("only slots count towards the size");
            self.bytes -= slot.piece.memory_bytes();
        }
    }

    const fn bytes_after_eviction(&self) -> u64 {
        self.capacity_bytes - self.capacity_bytes / EVICTION_PARTS
    }
}
