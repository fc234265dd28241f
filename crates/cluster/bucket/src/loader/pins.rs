//! The pieces that one read keeps between its attempts, even if the cache evicts them.

use std::collections::VecDeque;
use std::sync::Arc;

use quipu_partition::archive::{Miss, Piece, PieceKey};

/// The number of loads that a read remembers: a catalog, an index and a block for each of eight
/// reads.
const LOADS_MAX: usize = 24;
/// The size of the pieces that a read pins in case it needs them again. All reads of a node that
/// have a turn then pin 128 MiB.
const BYTES_MAX: u64 = 1 << 20;

/// Pins the newest pieces up to [`BYTES_MAX`]. So that the read makes progress, it also pins the
/// pieces of the last attempt, and every piece that the read has missed twice.
#[derive(Default)]
pub(super) struct Pins {
    /// Oldest first. No two have the same key.
    loads: VecDeque<Loaded>,
    /// Pins the pieces through which the last attempt reached its missing piece.
    last_miss: Option<Miss>,
}

struct Loaded {
    key: PieceKey,
    piece: Option<Arc<Piece>>,
    is_missed_twice: bool,
}

impl Pins {
    pub(super) fn is_empty(&self) -> bool {
        self.last_miss.is_none()
    }

    /// Pins the piece of a miss whose load has ended, and releases older pieces.
    pub(super) fn push(&mut self, miss: Miss) {
        let key = miss.key();
        let is_missed_twice = self.loads.iter().any(|load| load.key == key);
        let newest = Loaded { key, piece: miss.piece(), is_missed_twice };
        self.last_miss = Some(miss);

        self.loads.retain(|load| load.key != key);
        if self.loads.len() == LOADS_MAX {
            self.loads.pop_front();
        }

        let mut bytes = newest.pinned_bytes();
        for load in self.loads.iter_mut().rev() {
            bytes += load.pinned_bytes();
            if bytes > BYTES_MAX && !load.is_missed_twice {
                load.piece = None;
            }
        }
        self.loads.push_back(newest);
    }
}

impl Loaded {
    fn pinned_bytes(&self) -> u64 {
        self.piece.as_deref().map_or(0, Piece::memory_bytes)
    }
}
