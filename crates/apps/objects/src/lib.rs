//! Named objects in a directory or an S3 bucket, for backups, sinks and the archive.
//!
//! - An object is visible completely or not at all, and is durable when its write returns.
//! - Every error names the location and says what to do.
//! - This is the only crate that uses `object_store`.
//! - Must not know: what the objects contain.

mod directory;
mod error;
mod ignored;
mod objects;
mod s3;
mod walk;

pub use error::{Error, ErrorKind};
pub use objects::{Entry, Objects};
