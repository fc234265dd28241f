//! Work that reads the log and the index, in steps of bounded length.

use std::ops::Range;

use quipu_types::Offset;
use quipu_types::record::Record;

use crate::index::{Index, IndexError};
use crate::record::size;

/// A job pauses after this many bytes.
const STEP_BYTES: u64 = 256 << 10;
/// A record or row counts as at least this many bytes, so a step has at most 1,024 of them.
const ITEM_BYTES_MIN: u64 = 256;
/// A job that serves one call ends after this many bytes.
const CALL_BYTES_MAX: u64 = 8 << 20;

/// What the log has at an offset.
#[derive(Clone, Debug)]
pub enum Slot {
    Record(Record),
    /// A record whose type, key and due time are unknown. Every queue delivers it.
    Undecodable,
    /// Up to `end`, there are only markers, and erased or aborted records.
    Gap {
        end: Offset,
    },
}

/// Reads an offset. It returns `None` if the caller of the job must fetch it first.
pub type Log<'a> = &'a mut dyn FnMut(Offset) -> Option<Slot>;

/// Why a job has stopped before its end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Need {
    /// The [`Log`] must have this offset.
    Record(Offset),
    /// It needs an index that covers these offsets, as far as the log still has them.
    Index(Range<Offset>),
    /// It has done a step of work, and other tasks should run.
    Pause,
    Failed(IndexError),
}

/// A job works on a copy of the state that it needs, so commands may be applied meanwhile.
pub trait Job {
    /// Continues the job. Most jobs on a partition without delays and markers need no index.
    ///
    /// # Errors
    /// After any [`Need`], the job can be run again.
    fn run(&mut self, log: Log<'_>, index: Option<&dyn Index>) -> Result<(), Need>;
}

impl From<IndexError> for Need {
    fn from(error: IndexError) -> Self {
        Self::Failed(error)
    }
}

/// Counts the work of a job.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(crate) read_bytes: u64,
    work_bytes: u64,
    paused_at: u64,
}

impl Meter {
    /// Counts one record or row, unless the job must pause first.
    pub(crate) fn tick(&mut self) -> Result<(), Need> {
        if self.work_bytes - self.paused_at >= STEP_BYTES {
            self.paused_at = self.work_bytes;
            return Err(Need::Pause);
        }
        self.work_bytes += ITEM_BYTES_MIN;
        Ok(())
    }

    pub(crate) fn read(&mut self, log: Log<'_>, offset: Offset) -> Result<Slot, Need> {
        self.tick()?;
        let slot = log(offset).ok_or(Need::Record(offset))?;
        if let Slot::Record(record) = &slot {
            let bytes = u64::from(size(record));
            self.read_bytes += bytes;
            self.work_bytes += bytes.saturating_sub(ITEM_BYTES_MIN);
        }
        Ok(slot)
    }

    pub(crate) fn is_call_over(&self) -> bool {
        self.work_bytes >= CALL_BYTES_MAX
    }
}

impl Slot {
    /// The offset to read after this slot, which is at `offset`.
    pub(crate) fn end(&self, offset: Offset) -> Offset {
        match self {
            Self::Gap { end } => offset.plus(1).max(*end),
            Self::Record(_) | Self::Undecodable => offset.plus(1),
        }
    }
}
