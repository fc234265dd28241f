//! Decides whether a response shares the buffer that its batches are slices of, or copies them.
//!
//! A slice keeps its whole buffer allocated, but a response reserves memory only for its own bytes.
//! Each layer that drops or copies some of the slices therefore applies this rule.

use bytes::Bytes;

/// At most one in this many parts of a shared buffer is unused.
const UNUSED_PARTS: usize = 8;

/// Whether slices of `used_bytes` in total may keep a buffer of `buffer_bytes` allocated.
#[must_use]
pub const fn may_share(used_bytes: usize, buffer_bytes: usize) -> bool {
    buffer_bytes.saturating_sub(used_bytes) <= buffer_bytes / UNUSED_PARTS
}

/// Replaces the slices with copies, unless they [may share](may_share) their buffer.
pub fn copy_if_sparse(slices: &mut [Bytes], used_bytes: usize, buffer_bytes: usize) {
    if !may_share(used_bytes, buffer_bytes) {
        for slice in slices {
            *slice = Bytes::copy_from_slice(slice);
        }
    }
}
