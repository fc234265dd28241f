//! File access. The journal, the segments and the shards reach files only through this crate.
//!
//! All durable data goes through a [`Disk`] that is passed as a parameter. It is either the
//! machine's file system ([`real()`]) or an in-memory one that deliberately loses data, tears
//! writes and fails calls ([`FaultyDisk`]), so that the same code can be tested under power cuts.
//!
//! - Must not know: the meaning of the bytes. There are no formats or checksums here.
//! - Calls block. Callers that must not block use a separate thread.
//! - Durability is explicit: bytes are durable after [`DiskFile::sync_data`], and names after
//!   [`Disk::sync_dir`]. After a failed flush, the pages count as clean although they were never
//!   persisted (Rebello et al., "Can Applications Recover from fsync Failures?", ATC 2020), so
//!   callers must stop instead of retrying.
//! - Start reading at [`Disk`].

mod atomic;
mod disk;
mod faulty;
mod file;
mod page_buffer;
mod real;
mod writeback;

pub use atomic::write_atomic;
pub use disk::{DirEntry, Disk, LockGuard, OpenMode, Space};
pub use faulty::{Faults, FaultyDisk};
pub use file::{DiskFile, is_unreadable};
pub use page_buffer::{PAGE_BYTES, PageBuffer};
pub use real::real;
pub use writeback::Writeback;
