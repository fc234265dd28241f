//! What a read lacks, and how the bucket's response becomes readable.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use quipu_segment::object::{Block, BlockEntry, InvalidObject, ObjectIndex};
use quipu_types::{Offset, PartitionId, Progress};
use tokio::sync::watch;

use super::catalog::{Catalog, CatalogRef, InvalidCatalog};
use super::entry::Entry;
use super::piece::{Content, Directory, Piece, PieceKey};
use super::section::Section;
use super::shared::SharedArchive;

/// The archived part of a partition. Unlike a handle, it keeps no file open.
#[derive(Debug)]
pub(crate) struct ColdLog {
    pub(super) partition: PartitionId,
    pub(super) state: Arc<SharedArchive>,
    pub(super) pieces: Directory,
    published: watch::Receiver<Progress>,
}

/// A piece, and what is needed to verify it.
#[derive(Clone)]
pub(super) enum Want {
    Catalog(CatalogRef),
    Index(Entry),
    Block(Entry, BlockEntry),
}

/// The piece of the archive that a read needs next.
///
/// It pins the pieces through which the read got there. A caller that keeps the miss and the loaded
/// piece therefore gets further with its next attempt, however small the cache is.
#[derive(Clone)]
pub struct Miss {
    pub(super) log: Arc<ColdLog>,
    /// The section that the read used.
    pub(super) section: Arc<Section>,
    pub(super) want: Box<Want>,
    pub(super) pins: Vec<Arc<Piece>>,
    /// Whether the reader may go on to the following blocks. A time lookup does not.
    pub(super) is_scan: bool,
}

/// One ranged read of an object: a missing piece, and possibly the blocks after it.
pub struct PieceRequest {
    log: Arc<ColdLog>,
    wants: Vec<Want>,
    bytes: Range<u64>,
}

/// The bucket returned other bytes than those that were uploaded.
#[derive(Debug, thiserror::Error)]
pub enum InvalidPiece {
    #[error(transparent)]
    Catalog(#[from] InvalidCatalog),
    #[error(transparent)]
    Object(#[from] InvalidObject),
}

impl ColdLog {
    pub(crate) fn new(
        partition: PartitionId,
        state: Arc<SharedArchive>,
        published: watch::Receiver<Progress>,
    ) -> Arc<Self> {
        Arc::new(Self { partition, state, pieces: Directory::default(), published })
    }

    pub(super) fn progress(&self) -> Progress {
        *self.published.borrow()
    }

    pub(crate) fn kept_start(&self) -> Offset {
        let log_start = self.progress().log_start();
        self.state.held_start().map_or(log_start, |held| held.min(log_start))
    }

    pub(super) fn is_closed(&self) -> bool {
        self.published.has_changed().is_err()
    }

    pub(super) fn piece(&self, want: &Want) -> Option<Arc<Piece>> {
        self.pieces.get(&self.key(want))
    }

    fn key(&self, want: &Want) -> PieceKey {
        let object = match want {
            Want::Catalog(catalog) => catalog.name(),
            Want::Index(entry) | Want::Block(entry, _) => entry.name(),
        };
        PieceKey { partition: self.partition, object, position: want.bytes().start }
    }
}

impl Want {
    /// The offsets of the whole object.
    pub(super) const fn object_offsets(&self) -> Range<Offset> {
        match self {
            Self::Catalog(catalog) => catalog.start..catalog.end,
            Self::Index(entry) | Self::Block(entry, _) => entry.start..entry.end,
        }
    }

    fn bytes(&self) -> Range<u64> {
        match self {
            Self::Catalog(catalog) => 0..catalog.object_bytes(),
            Self::Index(entry) => u64::from(entry.batch_bytes)..entry.object_bytes(),
            Self::Block(_, block) => block.bytes.clone(),
        }
    }

    /// A block advances `bytes` to the next block. Other pieces reach to the end of their object.
    fn decode(&self, bytes: &mut &[u8]) -> Result<Content, InvalidPiece> {
        Ok(match self {
            Self::Catalog(catalog) => Content::Catalog(Catalog::decode(bytes, catalog)?),
            Self::Index(entry) => Content::Index(ObjectIndex::decode(&entry.summary(), bytes)?),
            Self::Block(_, block) => Content::Block(Block::take(block, bytes)?),
        })
    }
}

impl Miss {
    #[must_use]
    pub fn key(&self) -> PieceKey {
        self.log.key(&self.want)
    }

    /// The piece, if it has been loaded since the read.
    #[must_use]
    pub fn piece(&self) -> Option<Arc<Piece>> {
        self.log.piece(&self.want)
    }

    /// Whether the partition is certain to still name the object. Otherwise a sweep may have
    /// deleted it, and the read must be repeated.
    #[must_use]
    pub fn is_current(&self) -> bool {
        let offsets = self.want.object_offsets();
        let is_trimmed = offsets.end <= self.log.kept_start();
        let location = self.log.state.section().locate(offsets.start);
        let is_replaced = location != self.section.locate(offsets.start);
        !is_trimmed && !is_replaced && !self.log.is_closed()
    }

    pub(crate) fn archive(&self) -> &Arc<SharedArchive> {
        &self.log.state
    }

    /// The same miss without its pins, for keeping it for a long time.
    #[must_use]
    pub fn unpinned(&self) -> Self {
        let mut miss = self.clone();
        miss.pins.clear();
        miss
    }

    /// The request for the piece. For a scan it includes the following blocks that begin within
    /// `run_bytes`, up to the first one that is in memory or `is_loading`.
    #[must_use]
    pub fn request(&self, run_bytes: u64, is_loading: impl Fn(&PieceKey) -> bool) -> PieceRequest {
        let mut bytes = self.want.bytes();
        let mut wants = vec![Want::clone(&self.want)];

        if let Some((entry, first)) = self.scanned_block()
            && let Some(index) = self.log.piece(&Want::Index(*entry))
        {
            for block in index.index().blocks_in(&(first.offsets.end..entry.end)) {
                let want = Want::Block(*entry, block.clone());
                let key = self.log.key(&want);
                let is_full = bytes.end - bytes.start >= run_bytes;
                if is_full || is_loading(&key) || self.log.pieces.get(&key).is_some() {
                    break;
                }
                bytes.end = block.bytes.end;
                wants.push(want);
            }
        }
        PieceRequest { log: Arc::clone(&self.log), wants, bytes }
    }

    pub(super) fn scanned_block(&self) -> Option<(&Entry, &BlockEntry)> {
        let Want::Block(entry, block) = &*self.want else { return None };
        self.is_scan.then_some((entry, block))
    }
}

impl PieceRequest {
    /// The range of the object to read.
    #[must_use]
    pub fn bytes(&self) -> Range<u64> {
        self.bytes.clone()
    }

    #[must_use]
    pub const fn size_bytes(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }

    /// The requested pieces, beginning with the missing one.
    #[must_use]
    pub fn keys(&self) -> Vec<PieceKey> {
        self.wants.iter().map(|want| self.log.key(want)).collect()
    }

    /// Verifies the response. The partition can read each returned piece while it is pinned.
    ///
    /// # Errors
    /// [`InvalidPiece`] if the first piece is damaged. A later one only ends the result, and is
    /// reported by the read that needs it.
    pub fn accept(&self, mut response: &[u8]) -> Result<Vec<Arc<Piece>>, InvalidPiece> {
        let mut pieces = Vec::new();
        for want in &self.wants {
            match want.decode(&mut response) {
                Ok(content) => pieces.push(self.log.pieces.insert(self.log.key(want), content)),
                Err(error) if pieces.is_empty() => return Err(error),
                Err(_) => break,
            }
        }
        Ok(pieces)
    }
}

impl PartialEq for Miss {
    fn eq(&self, other: &Self) -> bool {
        self.key() == other.key()
    }
}

impl Eq for Miss {}

impl fmt::Debug for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Miss").field(&self.key()).finish()
    }
}

impl fmt::Display for Miss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { start, end } = self.want.object_offsets();
        write!(f, "offsets {start} to {end} have not been loaded from the archive yet")
    }
}
