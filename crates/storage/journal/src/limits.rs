//! Limits that should need no tuning.

/// Maximum payload bytes in one write. Beyond a few MiB, a larger write is no faster per byte, and
/// the callers whose entries come first would wait for all later entries to be written.
pub(crate) const BATCH_BYTES_MAX: usize = 8 << 20;
/// Payloads of at least this size are referenced in place. Smaller ones are cheaper to copy next to
/// their header than to list in an I/O vector.
pub(crate) const SHARED_PAYLOAD_BYTES_MIN: usize = 4 << 10;
/// Maximum payload size of one frame, as limited by its length field and the maximum file size.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1 << 30;
