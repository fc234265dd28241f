//! Operator settings of the journal.

use std::time::Duration;

/// Settings of a node's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// Size of one journal file. Each file is filled with zeros in advance. The minimum is 4 KiB.
    /// With the default of 64 MiB, a new file starts every few hundred milliseconds at full speed,
    /// so purged space is reclaimed in small steps.
    pub file_bytes: u64,
    /// Maximum number of purged files kept for reuse, in addition to the next prepared file. Fewer
    /// are kept when disk space is low. A recycled file does not have to be zeroed again. Default
    /// 2.
    pub recycled_files_max: usize,
    /// Size of the in-memory cache of the newest payloads, across all Raft groups. Older entries
    /// are read from disk. Entries that are not yet durable are never evicted. Entries that are not
    /// yet applied are evicted only when the cache exceeds four times this size. Default 64 MiB.
    pub tail_bytes_max: usize,
    /// When an entry counts as flushed. Default [`FlushPolicy::Always`].
    pub flush: FlushPolicy,
    /// Age at which an entry is due for purging, even if little has been written since. A Raft
    /// group keeps no journal entry for longer than this if it purges up to the index returned by
    /// [`RaftGroupJournal::last_in_old_files`](crate::RaftGroupJournal::last_in_old_files). Default
    /// 10 minutes.
    pub age_max: Duration,
}

/// When an entry counts as flushed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FlushPolicy {
    /// After `fdatasync`, so that the entry survives a power cut.
    #[default]
    Always,
    /// After the write, with `fdatasync` following within this interval. Entries survive a process
    /// crash, but not a power cut within the interval. Votes are still flushed immediately.
    Interval(Duration),
}

impl Default for Config {
    fn default() -> Self {
        Self {
            file_bytes: 64 << 20,
            recycled_files_max: 2,
            tail_bytes_max: 64 << 20,
            flush: FlushPolicy::default(),
            age_max: Duration::from_secs(600),
        }
    }
}

impl Config {
    /// Half of `age_max`. A file is written to for at most this long, and becomes due for purging
    /// this long after its last write. Its first entry is then at most `age_max` old.
    pub(crate) fn file_age_max(&self) -> Duration {
        self.age_max / 2
    }

    /// A file that fills up within this time counts as filling quickly, and the next files are
    /// expected to do so too. It is a small fraction of the maximum file age.
    pub(crate) fn fast_fill_threshold(&self) -> Duration {
        self.file_age_max() / 8
    }

    /// Checks the bounds of each field.
    ///
    /// # Errors
    /// A message that names the invalid field.
    pub fn validate(&self) -> Result<(), String> {
        const FILE_BYTES_MIN: u64 = 4 << 10;
        const FILE_BYTES_MAX: u64 = 4 << 30;
        if !(FILE_BYTES_MIN..=FILE_BYTES_MAX).contains(&self.file_bytes) {
            return Err(format!(
                "journal file-bytes is {}; use {FILE_BYTES_MIN} to {FILE_BYTES_MAX}",
                self.file_bytes
            ));
        }
        if self.flush == FlushPolicy::Interval(Duration::ZERO) {
            return Err("journal flush interval is 0; use the policy \"always\"".to_owned());
        }
        Ok(())
    }
}
