//! The archive of a partition: the list of the objects that hold its older batches.
//!
//! The newest [`Entry`]s are in the [`Section`], which is replicated state. The older ones are in
//! the [`Catalog`], which is itself an object. Byte tables: `docs/formats/archive.md`.

mod catalog;
mod entry;
mod name;
mod section;
mod shared;
#[cfg(test)]
pub(crate) mod tests;

pub use catalog::{Catalog, CatalogRef, InvalidCatalog, NewCatalog};
pub use entry::{Digest, Entry, digest};
pub use name::{ObjectName, partition_folder, topic_folder};
pub use section::{ArchiveRefused, ErasureProgress, Location, Section, SectionError};
pub(crate) use shared::SharedArchive;
