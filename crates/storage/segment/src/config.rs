//! How a log is split into segments.

use std::time::Duration;

use crate::OpenFiles;

/// The largest segment size. It bounds the cost of rebuilding an index.
const SEGMENT_BYTES_MAX: u64 = 1 << 30;

/// How a log is split into segments. Boundaries are local, so replicas need not agree on them.
/// Every value is valid: sizes out of bounds are clamped.
#[derive(Clone, Debug)]
pub struct Config {
    /// A segment is sealed before it grows beyond this. Unit: bytes. The default of 128 MiB
    /// balances the granularity of retention against the number of files. At least one batch, at
    /// most 1 GiB.
    pub segment_bytes: u64,
    /// A segment is sealed when the next batch is this much newer than its first batch, by their
    /// timestamps. Default 7 days, as in Kafka.
    pub segment_age_max: Duration,
    /// Distance between two index entries. Unit: bytes. The default of 16 KiB is a compromise: a
    /// read may have to skip up to one interval, and each entry takes 24 bytes of memory. 0 indexes
    /// every batch.
    pub index_interval_bytes: u32,
    /// The budget of open files and memory for all logs of a process. Clones share the same budget.
    pub open_files: OpenFiles,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            segment_bytes: 128 << 20,
            segment_age_max: Duration::from_secs(7 * 24 * 3600),
            index_interval_bytes: 16 << 10,
            open_files: OpenFiles::default(),
        }
    }
}

impl Config {
    /// The effective segment size.
    pub(crate) fn segment_bytes(&self) -> u64 {
        self.segment_bytes.min(SEGMENT_BYTES_MAX)
    }

    /// The effective maximum segment age, in milliseconds.
    pub(crate) fn segment_age_ms(&self) -> i64 {
        i64::try_from(self.segment_age_max.as_millis()).unwrap_or(i64::MAX)
    }
}
