//! Writes and deletes the objects of the archive. `quipu-bucket` loads them for readers, and
//! `quipu-hosting` releases the local segments.
//!
//! - Must not know: S3, sockets, permissions, how shards are opened.
//! - Tasks: `archive-schedule`, `archive-tokens`, `archive-deleted-topics` and `archive-damage`, one
//!   per node. They sleep while the archive is not in use. The first starts each partition's
//!   uploads and sweeps.
//! - Architecture invariants: an object is stored before a section names it; no name is written
//!   twice; only the copy of a partition that the image names changes its section; an object is
//!   deleted only if no section can name it again, and no other cluster's token exists.
//! - Start reading at `schedule.rs`, then `upload.rs` and `sweep.rs`.

mod archiver;
mod backlog;
mod claim;
mod deleted_topics;
mod erasure;
mod error;
mod folder;
mod health;
mod metrics;
mod owned;
mod schedule;
mod state;
mod sweep;
mod tokens;
mod upload;
mod verify;
mod warnings;

pub use archiver::{Archiver, ArchiverEnv};
pub use claim::ClaimPlan;
pub use erasure::{is_erased, searched_end};
pub use error::ArchiverError;
pub use sweep::Garbage;
pub use tokens::check_exists;
pub use verify::{ObjectFault, Verified, confirm_stored};

pub use self::metrics::describe as describe_metrics;
