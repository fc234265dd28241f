//! The archive of a partition: the list of the objects that hold its older batches.
//!
//! The newest [`Entry`]s are in the [`Section`], which is replicated state. The older ones are in
//! the [`Catalog`], which is itself an object. Byte tables: `docs/formats/archive.md`.

mod catalog;
mod cold_read;
mod entry;
mod miss;
mod name;
mod piece;
mod section;
mod shared;
#[cfg(test)]
pub(crate) mod tests;

pub use catalog::{Catalog, CatalogRef, InvalidCatalog, NewCatalog};
pub(crate) use cold_read::ColdRead;
pub use entry::Entry;
pub(crate) use miss::ColdLog;
pub use miss::{InvalidPiece, Miss, PieceRequest};
pub use name::{ObjectName, partition_folder, topic_folder};
pub use piece::{Piece, PieceKey};
pub use quipu_segment::object::{
    BLOCK_BYTES, BuiltObject, Digest, InvalidObject, ObjectBuilder, ObjectSummary, digest,
    verify_object,
};
pub use section::{ArchiveRefused, ErasureProgress, Location, Section, SectionError};
pub use shared::ArchiveHold;
pub(crate) use shared::SharedArchive;

pub use crate::error::ArchiveError;
