//! A node's access to the bucket or shared directory that holds the archive.
//!
//! - Must not know: S3, file systems, shards, leaders.
//! - Architecture invariants: every request has its own deadline; a read returns all requested
//!   bytes or an error; a failed write may still take effect.
//! - Start reading at [`Bucket`], then [`BucketClient`].

mod bucket;
mod client;
mod error;
mod memory;
mod metrics;

pub use bucket::{Bucket, BucketFuture, ListedObject, Listing};
pub use client::BucketClient;
pub use error::{BucketError, BucketErrorKind};
pub use memory::MemoryBucket;

pub use self::metrics::describe as describe_metrics;
