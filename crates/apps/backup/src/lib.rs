//! Backups of a cluster in a directory or an S3 bucket: create, list, verify, prune and restore.
//!
//! - Must not know: the server. Checkpoints and metadata are stored as the nodes return them.
//!   Only `transactions.rs` decodes a checkpoint.
//! - Invariants: a manifest is written after its objects, and is deleted before them; a data object
//!   never changes; no batch is returned before the hash of its object was checked; concurrent runs
//!   of create and prune need no lock.
//! - Start reading at [`manifest`]. `docs/formats/backup.md` describes the files.

mod create;
mod error;
pub mod manifest;
mod prune;
mod reader;
mod repository;
pub mod restore;
mod transactions;
mod verify;

pub use create::{Created, create};
pub use error::{Error, Observer, Result};
pub use manifest::Manifest;
pub use prune::{Keep, Prune, Pruned};
pub use reader::PartitionReader;
pub use repository::Repository;
pub use transactions::CommittedReader;
pub use verify::{Damage, Listed, Summary};
