//! Decides from the free disk space whether this node accepts writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use quipu_types::health::Full;
use tokio::sync::Notify;

/// Entries up to this size are accepted as long as [`SHUTDOWN_RESERVE_BYTES`] are free. A new
/// leader must commit such a small entry before it serves requests, and the deletes and trims that
/// free space are small entries too.
const SMALL_BYTES: usize = 4 << 10;
/// Space reserved for a clean shutdown of the node.
const SHUTDOWN_RESERVE_BYTES: u64 = 1 << 20;
/// The disk is critical when less than `required / CRITICAL_DIVISOR` bytes are free. Entries from
/// leaders on other nodes are then rejected too, unless they are small (`SMALL_BYTES`).
const CRITICAL_DIVISOR: u64 = 4;
/// Client writes are rejected, without waiting for the next measurement, once the estimated free
/// space falls below `required / ESTIMATE_DIVISOR` bytes.
const ESTIMATE_DIVISOR: u64 = 2;
/// After the free space has fallen below a limit, writes are accepted again only once it reaches
/// `limit + limit / HYSTERESIS_DIVISOR`. Without this margin the state would flap.
const HYSTERESIS_DIVISOR: u64 = 8;
/// Each byte is written twice: to the journal and to its partition.
const COPIES: u64 = 2;

/// The state of a node's free disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum DiskState {
    /// There is enough space.
    #[default]
    Enough,
    /// There is too little space for client writes. Other nodes should take over leadership.
    Short,
    /// Only small entries from leaders are accepted, so that the node can keep voting and shut down
    /// cleanly.
    Critical,
}

impl DiskState {
    const ALL: [Self; 3] = [Self::Enough, Self::Short, Self::Critical];
}

/// The free space on this node's disk: the last measurement minus the bytes admitted since.
///
/// Heavy load can fill a small disk between two measurements, so the bytes of admitted writes are
/// counted until the next measurement. Reads, deletes and administration continue while the disk is
/// full.
#[derive(Debug, Default)]
pub struct DiskSpace {
    /// A [`DiskState`], as measured.
    state: AtomicU8,
    /// Free bytes at the last measurement.
    free: AtomicU64,
    /// Bytes that must stay free, or 0 if the disk is not being measured.
    required: AtomicU64,
    /// Bytes admitted since the last measurement began.
    admitted_bytes: AtomicU64,
    /// Bytes admitted in the interval before the last measurement. They are still counted, because
    /// they may not have been on disk yet when the measurement was taken.
    earlier_admitted_bytes: AtomicU64,
    /// Bytes reserved for incoming snapshots, whose data is written a second time during
    /// installation.
    reserved_bytes: AtomicU64,
    /// Notified when an early measurement is needed.
    due: Notify,
}

/// The additional space that a snapshot needs for its installation. It is released on drop.
#[derive(Debug)]
pub(crate) struct Reservation {
    space: Arc<DiskSpace>,
    bytes: u64,
}

impl Reservation {
    /// Reserves `bytes` for installing the data that an earlier transfer has already delivered.
    pub(crate) fn new(space: Arc<DiskSpace>, bytes: u64) -> Self {
        space.reserved_bytes.fetch_add(bytes, Ordering::AcqRel);
        Self { space, bytes }
    }

    /// Admits `bytes` more bytes and reserves the same amount for the installation.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Full> {
        let bytes = to_u64(bytes);
        let needed = Needed { now: bytes, later: bytes };
        self.space.try_admit(needed, DiskState::Short, CRITICAL_DIVISOR)?;
        self.bytes += bytes;
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.space.reserved_bytes.fetch_sub(self.bytes, Ordering::AcqRel);
    }
}

impl DiskSpace {
    /// Must be called before each measurement. Bytes that are admitted from now on are counted
    /// separately, because the measurement may not include them.
    pub fn begin_measuring(&self) {
        let admitted_bytes = self.admitted_bytes.swap(0, Ordering::AcqRel);
        self.earlier_admitted_bytes.store(admitted_bytes, Ordering::Release);
    }

    /// Records a measurement. Returns the new state if it changed.
    pub(crate) fn record_measurement(&self, free: u64, required: u64) -> Option<DiskState> {
        let before = self.measured_state();
        let after = next_state(free, required, before);
        self.free.store(free, Ordering::Release);
        self.required.store(required, Ordering::Release);
        self.state.store(after as u8, Ordering::Release);
        (before != after).then_some(after)
    }

    /// Waits until an early measurement is needed, because a write was rejected based on the
    /// estimate alone. Cancel-safe.
    pub async fn measurement_due(&self) {
        self.due.notified().await;
    }

    /// Admits a client write of `bytes` bytes.
    ///
    /// # Errors
    /// [`Full`] if there is too little free space. The call then reserves no space.
    pub fn admit(&self, bytes: usize) -> Result<(), Full> {
        self.try_admit(Needed::for_entries(bytes), DiskState::Enough, ESTIMATE_DIVISOR)
    }

    /// Admits `bytes` bytes of entries from a leader on another node.
    ///
    /// # Errors
    /// [`Full`] if there is too little free space. The call then reserves no space.
    pub fn admit_entries(&self, bytes: usize) -> Result<(), Full> {
        let result = self.try_admit(Needed::for_entries(bytes), DiskState::Short, CRITICAL_DIVISOR);
        if result.is_err()
            && bytes <= SMALL_BYTES
            && self.estimated_free_bytes() >= SHUTDOWN_RESERVE_BYTES
        {
            self.admitted_bytes.fetch_add(Needed::for_entries(bytes).now, Ordering::AcqRel);
            return Ok(());
        }
        result
    }

    /// Accounts for a write, unless the measured state is worse than `worst_state`, or the write
    /// would leave less than `required / divisor` bytes free.
    fn try_admit(&self, needed: Needed, worst_state: DiskState, divisor: u64) -> Result<(), Full> {
        let Needed { now, later } = needed;
        let required = self.required.load(Ordering::Acquire);
        let free_bytes = self.estimated_free_bytes();
        let state = self.measured_state();

        if state as u8 > worst_state as u8 {
            return Err(Full { free: free_bytes, required });
        }
        if required > 0 && free_bytes < now.saturating_add(later).saturating_add(required / divisor)
        {
            self.due.notify_one();
            return Err(Full { free: free_bytes, required });
        }

        self.admitted_bytes.fetch_add(now, Ordering::AcqRel);
        self.reserved_bytes.fetch_add(later, Ordering::AcqRel);
        Ok(())
    }

    fn estimated_free_bytes(&self) -> u64 {
        let admitted_bytes = self
            .admitted_bytes
            .load(Ordering::Acquire)
            .saturating_add(self.earlier_admitted_bytes.load(Ordering::Acquire));
        let reserved_bytes = self.reserved_bytes.load(Ordering::Acquire);
        self.free
            .load(Ordering::Acquire)
            .saturating_sub(admitted_bytes)
            .saturating_sub(reserved_bytes)
    }

    /// The state at the last measurement.
    #[must_use]
    pub fn measured_state(&self) -> DiskState {
        let state = self.state.load(Ordering::Acquire);
        DiskState::ALL.into_iter().find(|it| *it as u8 == state).unwrap_or_default()
    }

    /// The error with which writes are rejected, if the last measurement found too little free
    /// space.
    #[must_use]
    pub fn full(&self) -> Option<Full> {
        let required = self.required.load(Ordering::Acquire);
        let free = self.free.load(Ordering::Acquire);
        (self.measured_state() != DiskState::Enough).then_some(Full { free, required })
    }

    /// Bytes that may be written before writes are rejected.
    #[must_use]
    pub fn spare(&self) -> u64 {
        match self.required.load(Ordering::Acquire) {
            0 => u64::MAX,
            required => self.estimated_free_bytes().saturating_sub(required),
        }
    }
}

/// The disk space that a write needs, in bytes.
struct Needed {
    now: u64,
    /// Additional bytes that will be needed when the received snapshot is installed. 0 for entries.
    later: u64,
}

impl Needed {
    fn for_entries(bytes: usize) -> Self {
        Self { now: to_u64(bytes).saturating_mul(COPIES), later: 0 }
    }
}

fn to_u64(bytes: usize) -> u64 {
    u64::try_from(bytes).unwrap_or(u64::MAX)
}

/// Computes the state that follows `before`. The threshold for returning to a better state is
/// higher than the threshold for leaving it.
fn next_state(free: u64, required: u64, before: DiskState) -> DiskState {
    let is_below = |limit: u64, was_below: bool| {
        let margin = if was_below { limit / HYSTERESIS_DIVISOR } else { 0 };
        free < limit.saturating_add(margin)
    };

    if is_below(required / CRITICAL_DIVISOR, before == DiskState::Critical) {
        DiskState::Critical
    } else if is_below(required, before != DiskState::Enough) {
        DiskState::Short
    } else {
        DiskState::Enough
    }
}

#[cfg(test)]
mod tests;
