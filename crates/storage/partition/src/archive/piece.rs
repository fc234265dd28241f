//! The *pieces* of the archive that are in memory: catalogs, indexes and blocks.
//!
//! A partition refers to its pieces weakly. A piece is therefore readable exactly as long as the
//! node's cache, a load or a [`Miss`](super::Miss) *pins* it by holding its `Arc`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use quipu_segment::object::{Block, ObjectIndex};
use quipu_types::PartitionId;
use tokio::sync::watch;

use super::catalog::Catalog;
use super::name::ObjectName;

/// Roughly the memory of a piece without its content.
const OVERHEAD_BYTES: u64 = 1 << 10;

/// Orders the uses of all pieces.
static USES: AtomicU64 = AtomicU64::new(0);

/// Identifies a piece. No name is written twice, so a piece is never stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PieceKey {
    pub partition: PartitionId,
    pub object: ObjectName,
    /// Where the piece begins in the object.
    pub position: u64,
}

pub(super) enum Content {
    Catalog(Catalog),
    Index(ObjectIndex),
    Block(Block),
}

/// A verified catalog, index or block.
pub struct Piece {
    key: PieceKey,
    content: Content,
    memory_bytes: u64,
    last_use: AtomicU64,
    is_used: watch::Sender<bool>,
    directory: Directory,
}

/// The pieces of one partition.
#[derive(Clone, Debug, Default)]
pub(super) struct Directory(Arc<Mutex<BTreeMap<PieceKey, Weak<Piece>>>>);

impl Directory {
    pub(super) fn get(&self, key: &PieceKey) -> Option<Arc<Piece>> {
        self.0.lock().get(key)?.upgrade()
    }

    pub(super) fn insert(&self, key: PieceKey, content: Content) -> Arc<Piece> {
        let content_bytes = match &content {
            Content::Catalog(catalog) => size_of_val(catalog.entries()) as u64,
            Content::Index(index) => size_of_val(index.blocks()) as u64,
            Content::Block(block) => block.memory_bytes(),
        };
        let piece = Arc::new(Piece {
            key,
            content,
            memory_bytes: content_bytes + OVERHEAD_BYTES,
            last_use: AtomicU64::new(USES.fetch_add(1, Ordering::Relaxed)),
            is_used: watch::Sender::new(false),
            directory: self.clone(),
        });

        self.0.lock().insert(key, Arc::downgrade(&piece));
        piece
    }
}

impl Piece {
    #[must_use]
    pub const fn key(&self) -> PieceKey {
        self.key
    }

    #[must_use]
    pub const fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// A number that is higher for a piece that was loaded or read more recently.
    #[must_use]
    pub fn last_use(&self) -> u64 {
        self.last_use.load(Ordering::Relaxed)
    }

    /// Whether the piece has been read.
    #[must_use]
    pub fn is_used(&self) -> bool {
        *self.is_used.borrow()
    }

    /// Waits until the piece has been read, without pinning it. Returns `false` if it is dropped
    /// before that.
    pub fn first_use(&self) -> impl Future<Output = bool> + Send + use<> {
        let mut is_used = self.is_used.subscribe();
        async move { is_used.wait_for(|is_used| *is_used).await.is_ok() }
    }

    pub(super) fn mark_used(&self) {
        self.last_use.store(USES.fetch_add(1, Ordering::Relaxed), Ordering::Relaxed);
        if !self.is_used() {
            self.is_used.send_replace(true);
        }
    }

    pub(super) fn catalog(&self) -> &Catalog {
        let Content::Catalog(catalog) = &self.content else { unreachable!("{self:?}: no catalog") };
        catalog
    }

    pub(super) fn index(&self) -> &ObjectIndex {
        let Content::Index(index) = &self.content else { unreachable!("{self:?}: no index") };
        index
    }

    pub(super) fn block(&self) -> &Block {
        let Content::Block(block) = &self.content else { unreachable!("{self:?}: no block") };
        block
    }
}

impl Drop for Piece {
    fn drop(&mut self) {
        // The key may already refer to a later load of the same piece.
        let mut pieces = self.directory.0.lock();
        if pieces.get(&self.key).is_some_and(|piece| piece.strong_count() == 0) {
            pieces.remove(&self.key);
        }
    }
}

impl fmt::Debug for Piece {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Piece").field(&self.key).finish()
    }
}
