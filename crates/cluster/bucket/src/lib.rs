//! A node's access to the bucket or shared directory that holds the archive.
//!
//! - Must not know: S3, file systems, shards, leaders.
//! - Architecture invariants: every request has its own deadline; a read returns all requested
//!   bytes or an error; a failed write may still take effect.
//! - No thread waits for the bucket. A read of archived records makes progress with any cache size.
//! - Start reading at [`Bucket`], then [`BucketClient`] and [`Loader`].

mod bucket;
mod client;
mod error;
mod loader;
mod memory;
mod metrics;

pub use bucket::{Bucket, BucketFuture, ListedObject, Listing};
pub use client::BucketClient;
pub use error::{BucketError, BucketErrorKind};
pub use loader::{Load, Loader, Reader};
pub use memory::MemoryBucket;

pub use self::metrics::describe as describe_metrics;
