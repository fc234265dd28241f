//! The contents of one file, both as readers see them and as a power cut would leave them.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use quipu_runtime::Rng;

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// Number of sectors that the page cache writes back together.
const PAGE_SECTORS: usize = 8;
/// Maximum number of versions kept for one sector between two flushes.
const VERSIONS_MAX: usize = 4;

type Sector = Box<[u8; SECTOR_BYTES]>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct InodeId(pub(super) u64);

#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    /// What readers see.
    content: Vec<u8>,
    /// The length that is guaranteed to survive a power cut.
    durable_len: usize,
    /// The unflushed sectors, each with its flushed content followed by its intermediate versions.
    dirty: BTreeMap<usize, Vec<Sector>>,
    /// The sectors that a failed flush marked clean without writing them, each with its last
    /// flushed content.
    lost: BTreeMap<usize, Sector>,
    /// Sectors that cannot be read.
    unreadable: BTreeSet<usize>,
}

/// How much of the unflushed data is persisted before the power fails.
#[derive(Clone, Copy)]
enum PersistedSubset {
    Nothing,
    Everything,
    Sectors,
    Pages { salt: u64 },
    Prefix { sectors: usize },
}

impl Inode {
    pub(super) fn len(&self) -> usize {
        self.content.len()
    }

    pub(super) fn read(&self, buf: &mut [u8], at: usize) -> usize {
        let Some(rest) = self.content.get(at..) else { return 0 };
        let count = rest.len().min(buf.len());
        buf[..count].copy_from_slice(&rest[..count]);
        count
    }

    pub(super) fn write(&mut self, bytes: &[u8], at: usize) {
        if bytes.is_empty() {
            return;
        }

        let end = at + bytes.len();
        self.mark_dirty(at, end);
        if end > self.content.len() {
            self.content.resize(end, 0);
        }
        self.content[at..end].copy_from_slice(bytes);
    }

    pub(super) fn set_len(&mut self, bytes: usize) {
        if bytes < self.content.len() {
            self.mark_dirty(bytes, self.content.len());
        }
        self.content.resize(bytes, 0);
    }

    pub(super) fn sync(&mut self) {
        self.dirty.clear();
        self.durable_len = self.content.len();
    }

    /// Simulates a failed flush. Some sectors are persisted, and the rest are marked clean anyway.
    pub(super) fn sync_with_failure(&mut self, rng: &mut Rng) {
        for (sector, mut versions) in mem::take(&mut self.dirty) {
            if rng.below(2) == 0 {
                self.lost.insert(sector, versions.swap_remove(0));
            }
        }
        if rng.below(2) == 0 {
            self.durable_len = self.content.len();
        }
    }

    pub(super) fn flip(&mut self, byte: usize, bit: u8) {
        assert!(byte < self.content.len(), "byte {byte} of {}", self.content.len());
        let mask = 1 << (bit % 8);
        self.content[byte] ^= mask;
        for version in self.dirty.get_mut(&(byte / SECTOR_BYTES)).into_iter().flatten() {
            version[byte % SECTOR_BYTES] ^= mask;
        }
    }

    pub(super) fn mark_unreadable(&mut self, byte: usize) {
        assert!(byte < self.content.len(), "byte {byte} of {}", self.content.len());
        self.unreadable.insert(byte / SECTOR_BYTES);
    }

    /// Whether a read of this range touches an unreadable sector.
    pub(super) fn has_bad_sector(&self, at: usize, length: usize) -> bool {
        self.unreadable
            .range(at / SECTOR_BYTES..(at + length).div_ceil(SECTOR_BYTES))
            .next()
            .is_some()
    }

    /// The state after a power cut.
    pub(super) fn after_power_cut(&self, rng: &mut Rng) -> Self {
        let persisted = self.draw_persisted(rng);
        let mut content = self.content.clone();
        content.resize(self.content.len().max(self.durable_len), 0);

        for (dirty_index, (sector, versions)) in self.dirty.iter().enumerate() {
            if let Some(version) = surviving_version(versions, persisted, dirty_index, *sector, rng)
            {
                restore(&mut content, *sector, version);
            }
        }
        for (sector, version) in &self.lost {
            restore(&mut content, *sector, version);
        }

        content.truncate(self.draw_len(persisted, rng));
        let unreadable = self.unreadable.clone();
        Self { durable_len: content.len(), content, unreadable, ..Self::default() }
    }

    fn draw_persisted(&self, rng: &mut Rng) -> PersistedSubset {
        match rng.below(6) {
            0 => PersistedSubset::Nothing,
            1 => PersistedSubset::Everything,
            2 => PersistedSubset::Pages { salt: rng.next_u64() },
            3 => {
                let sectors = rng.below(u64::try_from(self.dirty.len()).unwrap_or(0) + 1);
                PersistedSubset::Prefix { sectors: usize::try_from(sectors).unwrap_or(usize::MAX) }
            }
            _ => PersistedSubset::Sectors,
        }
    }

    fn draw_len(&self, persisted: PersistedSubset, rng: &mut Rng) -> usize {
        let low = self.content.len().min(self.durable_len);
        let high = self.content.len().max(self.durable_len);
        match persisted {
            PersistedSubset::Nothing => self.durable_len,
            PersistedSubset::Everything => self.content.len(),
            PersistedSubset::Sectors
            | PersistedSubset::Pages { .. }
            | PersistedSubset::Prefix { .. } => match rng.below(3) {
                0 => self.durable_len,
                1 => self.content.len(),
                _ => {
                    let span = u64::try_from(high - low).unwrap_or(0) + 1;
                    low + usize::try_from(rng.below(span)).unwrap_or(0)
                }
            },
        }
    }

    /// Saves the current content of the sectors in a range before they change.
    fn mark_dirty(&mut self, from: usize, to: usize) {
        for sector in from / SECTOR_BYTES..to.div_ceil(SECTOR_BYTES) {
            self.unreadable.remove(&sector);
            let current = self.sector(sector);
            match self.dirty.get_mut(&sector) {
                Some(versions) if versions.len() < VERSIONS_MAX => versions.push(current),
                Some(_) => {}
                None => {
                    let flushed = self.lost.remove(&sector).unwrap_or(current);
                    self.dirty.insert(sector, vec![flushed]);
                }
            }
        }
    }

    fn sector(&self, sector: usize) -> Sector {
        let mut bytes = Box::new([0; SECTOR_BYTES]);
        self.read(&mut bytes[..], sector * SECTOR_BYTES);
        bytes
    }
}

/// The version that a dirty sector reverts to, or `None` if its newest content was persisted.
fn surviving_version<'a>(
    versions: &'a [Sector],
    persisted: PersistedSubset,
    dirty_index: usize,
    sector: usize,
    rng: &mut Rng,
) -> Option<&'a Sector> {
    let is_persisted = match persisted {
        PersistedSubset::Nothing => false,
        PersistedSubset::Everything => true,
        PersistedSubset::Prefix { sectors } => dirty_index < sectors,
        PersistedSubset::Pages { salt } => {
            let page = u64::try_from(sector / PAGE_SECTORS).unwrap_or(0);
            Rng::seeded(salt ^ page).below(2) == 0
        }
        PersistedSubset::Sectors => {
            let count = u64::try_from(versions.len()).unwrap_or(1);
            let drawn = usize::try_from(rng.below(count + 1)).unwrap_or(0);
            return versions.get(drawn);
        }
    };
    if is_persisted { None } else { versions.first() }
}

fn restore(content: &mut [u8], sector: usize, version: &Sector) {
    let start = (sector * SECTOR_BYTES).min(content.len());
    let end = (start + SECTOR_BYTES).min(content.len());
    content[start..end].copy_from_slice(&version[..end - start]);
}
