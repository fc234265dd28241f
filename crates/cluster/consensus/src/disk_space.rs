//! Decides from the free disk space whether this node accepts writes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use quipu_types::health::Full;
use tokio::sync::Notify;

/// Entries up to this size are accepted as long as [`SHUTDOWN_RESERVE_BYTES`] are free. A new
/// leader must commit such a small entry before it serves requests, and the deletes and trims that
/// free space are small entries too. So is a bundle that records several uploads to the archive,
/// each with up to 4 KiB.
const SMALL_BYTES: usize = 32 << 10;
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
/// The journal is purged early while its disk has less than this multiple of the required space.
const PURGE_FACTOR: u64 = 2;
/// Writes to archived topics leave at most this multiple of the required space to other writes.
/// Releases keep more than that free.
const HEADROOM_FACTOR: u64 = 2;

/// The state of a node's free disk space. A greater state is worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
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
    data: Volume<false>,
    /// It is measured only if the journal has a disk of its own.
    journal: Volume<true>,
    /// Bytes admitted since the last measurement began.
    admitted_bytes: AtomicU64,
    /// Bytes admitted in the interval before the last measurement. They are still counted, because
    /// they may not have been on disk yet when the measurement was taken.
    earlier_admitted_bytes: AtomicU64,
    /// Bytes reserved for incoming snapshots, whose data is written a second time during
    /// installation.
    reserved_bytes: AtomicU64,
    /// The spare bytes that writes to archived topics must leave.
    headroom_bytes: AtomicU64,
    /// Notified when an early measurement is needed.
    due: Notify,
}

/// The last measurement of one disk.
#[derive(Debug, Default)]
struct Volume<const IS_JOURNAL: bool> {
    /// A [`DiskState`].
    state: AtomicU8,
    free: AtomicU64,
    /// Bytes that must stay free, or 0 if the disk is not being measured.
    required: AtomicU64,
    /// The size of the disk, or 0 if it is unknown.
    total: AtomicU64,
}

/// The space of one disk, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskUsage {
    /// The free space at the last measurement.
    pub free: u64,
    /// With less free space, the node rejects writes.
    pub required: u64,
    /// The size of the disk.
    pub total: u64,
}

impl<const IS_JOURNAL: bool> Volume<IS_JOURNAL> {
    fn record(&self, free: u64, required: u64) -> Option<DiskState> {
        let before = self.state();
        let after = next_state(free, required, before);
        self.free.store(free, Ordering::Release);
        self.required.store(required, Ordering::Release);
        self.state.store(after as u8, Ordering::Release);
        (before != after).then_some(after)
    }

    fn state(&self) -> DiskState {
        let state = self.state.load(Ordering::Acquire);
        DiskState::ALL.into_iter().find(|it| *it as u8 == state).unwrap_or_default()
    }

    /// The space that is left after `taken` more bytes.
    fn space_after(&self, taken: u64) -> Full {
        let free = self.free.load(Ordering::Acquire).saturating_sub(taken);
        Full { free, required: self.required.load(Ordering::Acquire), is_journal: IS_JOURNAL }
    }

    fn usage(&self) -> Option<DiskUsage> {
        let total = self.total.load(Ordering::Acquire);
        let Full { free, required, .. } = self.space_after(0);
        (total > 0).then_some(DiskUsage { free, required, total })
    }

    fn full(&self) -> Option<Full> {
        (self.state() != DiskState::Enough).then(|| self.space_after(0))
    }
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
        let needed = Needed { now: bytes, later: bytes, journal: 0 };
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
        self.data.record(free, required)
    }

    /// As [`Self::record_measurement`], for the journal's own disk.
    pub(crate) fn record_journal_measurement(&self, free: u64, required: u64) -> Option<DiskState> {
        self.journal.record(free, required)
    }

    /// Records the size of the data directory's disk. Call it after recording the free space.
    pub fn record_data_size(&self, total: u64) {
        self.data.total.store(total, Ordering::Release);
    }

    /// As [`Self::record_data_size`], for the journal's own disk.
    pub fn record_journal_size(&self, total: u64) {
        self.journal.total.store(total, Ordering::Release);
    }

    /// The disk of the data directory, once it has been measured.
    #[must_use]
    pub fn data_usage(&self) -> Option<DiskUsage> {
        self.data.usage()
    }

    /// The disk of the journal, if it has its own.
    #[must_use]
    pub fn journal_usage(&self) -> Option<DiskUsage> {
        self.journal.usage()
    }

    /// Whether the journal's own disk is so low that checkpoints must release all sealed files.
    #[must_use]
    pub fn is_journal_low(&self) -> bool {
        let Full { free, required, .. } = self.journal.space_after(0);
        free < required.saturating_mul(PURGE_FACTOR)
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
        if result.is_err() && bytes <= SMALL_BYTES && self.has_shutdown_reserve() {
            self.admitted_bytes.fetch_add(Needed::for_entries(bytes).now, Ordering::AcqRel);
            return Ok(());
        }
        result
    }

    /// Accounts for a write, unless the measured state is worse than `worst_state`, or the write
    /// would leave less than `required / divisor` bytes free.
    fn try_admit(&self, needed: Needed, worst_state: DiskState, divisor: u64) -> Result<(), Full> {
        let Needed { now, later, journal } = needed;
        let check = |state: DiskState, space: Full, bytes: u64| -> Result<(), Full> {
            if state > worst_state {
                return Err(space);
            }
            if space.required > 0 && space.free < bytes.saturating_add(space.required / divisor) {
                self.due.notify_one();
                return Err(space);
            }
            Ok(())
        };

        check(self.data.state(), self.estimate_data(), now.saturating_add(later))?;
        if journal > 0 {
            check(self.journal.state(), self.estimate_journal(), journal)?;
        }

        self.admitted_bytes.fetch_add(now, Ordering::AcqRel);
        self.reserved_bytes.fetch_add(later, Ordering::AcqRel);
        Ok(())
    }

    fn has_shutdown_reserve(&self) -> bool {
        [self.estimate_data(), self.estimate_journal()]
            .iter()
            .all(|space| space.required == 0 || space.free >= SHUTDOWN_RESERVE_BYTES)
    }

    fn unmeasured_bytes(&self) -> u64 {
        let admitted_bytes = self.admitted_bytes.load(Ordering::Acquire);
        admitted_bytes.saturating_add(self.earlier_admitted_bytes.load(Ordering::Acquire))
    }

    fn estimate_data(&self) -> Full {
        let reserved_bytes = self.reserved_bytes.load(Ordering::Acquire);
        self.data.space_after(self.unmeasured_bytes().saturating_add(reserved_bytes))
    }

    fn estimate_journal(&self) -> Full {
        self.journal.space_after(self.unmeasured_bytes() / COPIES)
    }

    /// The state of the worse disk at the last measurement.
    #[must_use]
    pub fn measured_state(&self) -> DiskState {
        self.data.state().max(self.journal.state())
    }

    /// The error with which writes are rejected, if the last measurement found too little free
    /// space.
    #[must_use]
    pub fn full(&self) -> Option<Full> {
        self.data.full().or_else(|| self.journal.full())
    }

    /// Records how many bytes uploads to the archive and releases can free. This backlog may always
    /// take half of the space that other data leaves.
    pub fn record_backlog(&self, backlog_bytes: u64) {
        let Full { free, required, .. } = self.data.space_after(0);
        let usable_bytes = free.saturating_add(backlog_bytes).saturating_sub(required);
        let headroom_bytes = required.saturating_mul(HEADROOM_FACTOR).min(usable_bytes / 2);
        self.headroom_bytes.store(headroom_bytes, Ordering::Release);
    }

    /// Whether writes to archived topics must wait, so that the disk does not become short.
    #[must_use]
    pub fn is_backlogged(&self) -> bool {
        // A node that rejects entries learns of no more uploads, so a wait for it would never end.
        let Full { free, required, .. } = self.data.space_after(0);
        let can_follow = free >= required / ESTIMATE_DIVISOR;

        can_follow && self.spare() < self.headroom_bytes.load(Ordering::Acquire)
    }

    /// Bytes that may be written to the data directory before writes are rejected.
    #[must_use]
    pub fn spare(&self) -> u64 {
        match self.estimate_data() {
            Full { required: 0, .. } => u64::MAX,
            Full { free, required, .. } => free.saturating_sub(required),
        }
    }
}

/// The disk space that a write needs, in bytes.
struct Needed {
    now: u64,
    /// Additional bytes that will be needed when the received snapshot is installed. 0 for entries.
    later: u64,
    /// The part of `now` that goes to the journal. 0 for a snapshot.
    journal: u64,
}

impl Needed {
    fn for_entries(bytes: usize) -> Self {
        Self { now: to_u64(bytes).saturating_mul(COPIES), later: 0, journal: to_u64(bytes) }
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
