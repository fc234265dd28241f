//! Backups of a cluster in a directory or an S3 bucket: create, list, verify, prune and restore.
//!
//! - Must not know: the server. Checkpoints and metadata are stored as the nodes return them.
//!   Only `transactions.rs` and `salvage.rs` decode a checkpoint.
//! - Invariants: a manifest is written after its objects, and is deleted before them; no file is
//!   overwritten; no batch is returned before the hash of its object was checked; concurrent runs
//!   of create and prune need no lock.
//! - Start reading at [`manifest`]. `docs/formats/backup.md` describes the files.

mod create;
mod erasures;
mod error;
pub mod manifest;
mod marks;
mod prune;
mod reader;
mod repository;
pub mod restore;
mod salvage;
mod transactions;
mod vault;
mod verify;

pub use create::{Created, create};
pub use error::{Error, KeyMismatch, Observer, Result};
pub use manifest::Manifest;
pub use prune::{Keep, Prune, Pruned};
pub use reader::PartitionReader;
pub use repository::Repository;
pub use salvage::Loss;
pub use transactions::CommittedReader;
pub use vault::{InvalidKey, Key, Vault};
pub use verify::{Damage, Listed, Summary};
