//! One partition's log on disk: segment files that contain stored batches and nothing else.
//!
//! One [`SegmentLog`] writes. Any number of [`SegmentReader`]s read, and never wait for the writer.
//! Recent appends stay in memory until enough has accumulated or a checkpoint requires a write
//! ([`SegmentLog::flush`]). This is safe because the journal already holds those appends durably.
//! Bytes on disk: `docs/formats/segment.md`.
//!
//! - Must not know: Raft, producers, or how far readers may read. The crate deals only in offsets
//!   and bytes.
//! - Invariants: sealed files are immutable, although compaction and repair replace them with new
//!   ones; every byte that is returned was verified against its checksum, the preceding offset and
//!   the leader epoch it was stored under; corruption is reported with file and position, never
//!   skipped; indexes are derived and can be rebuilt; an empty log has no file and no directory.
//! - A log holds only committed batches. A partition that moves to another shard on the same node
//!   shares its sealed files through hard links, so erasure also replaces a file as a whole.
//! - Order of durability: [`SegmentLog::flush`] → the log's owner (its shard) stores the returned
//!   [`LogEnd`] durably in a checkpoint → [`SegmentLog::trim`] removes what that checkpoint no
//!   longer needs.
//! - Start reading at [`SegmentLog`], then `reader.rs`.

mod active;
mod batches;
mod compaction;
mod comparison;
mod config;
mod contents;
mod erasure;
mod error;
mod extent;
mod file_name;
mod handover;
mod index;
mod index_file;
mod inspect;
mod log;
mod metrics;
pub mod object;
mod open_files;
mod prefix;
mod reader;
mod recovery;
mod repair;
mod rewrite;
mod scan;
mod sealed;
mod shorten;
mod time_lookup;
mod view;
mod window;

pub use compaction::{CompactionReport, CompactionRule, IsAborted};
pub use comparison::without_trimmed;
pub use config::Config;
pub use erasure::{Eraser, Matches};
pub use error::{Corruption, Defect, FileFailure, Location, OpenError, ReadError, WriteError};
pub use extent::Extent;
pub use handover::HandoverError;
pub use inspect::{InspectDepth, LogReport, inspect};
pub use log::{Flush, LogEnd, SegmentLog, TrimReport};
pub use metrics::describe;
pub use open_files::OpenFiles;
pub use prefix::{Prefix, PrefixCopy};
pub use reader::SegmentReader;
pub use repair::{Repair, RepairError};
pub use shorten::TrimPoint;
pub use view::Hold;

#[cfg(test)]
mod test_batch;
#[cfg(test)]
mod tests;
