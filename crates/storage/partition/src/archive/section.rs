//! The replicated state of a partition's archive.
//!
//! A leader changes its own copy of the section, writes the new objects under the copy's version,
//! and proposes the copy. Apply accepts it only if that version is still the current one, and then
//! raises the version. So an unnamed object of an earlier version can never be named again.

use bytes::{Buf, BufMut, Bytes};
use quipu_segment::object::digest;
use quipu_types::{MoveId, Offset, Progress, TimestampMs};
use serde::{Deserialize, Serialize};

use super::catalog::{Catalog, CatalogRef, NewCatalog};
use super::entry::{self, Entry};
use super::name::ObjectName;

/// Size of the version, the end, the progress of an erasure and the flags.
const HEADER_BYTES: usize = 5 * size_of::<u64>() + size_of::<u8>();
/// The distance between the first versions of the copies that consecutive moves create.
const VERSIONS_PER_MOVE: u64 = 1 << 32;

/// Bits of the flags. Persisted; never reuse.
mod flag {
    pub(super) const HAS_CATALOG: u8 = 1;
    pub(super) const IS_SWEPT: u8 = 2;
}

/// The objects of a partition. They are contiguous from [`Self::start`] to [`Self::end`]. A trim
/// does not change the section, so it may name objects below the log start that were deleted.
///
/// The default value describes a partition that was never archived. A failed change has no effect.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Section {
    version: u64,
    end: Offset,
    erasure: ErasureProgress,
    catalog: Option<CatalogRef>,
    entries: Vec<Entry>,
}

/// How far an erasure has cleaned the archive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ErasureProgress {
    /// Identifies the erasure.
    pub erasure: u64,
    /// The named objects below this offset have no record to erase.
    pub searched_end: Offset,
    /// The last round of the erasure in which the unnamed objects were deleted.
    pub swept_round: Option<u64>,
}

/// Where to look for an archived offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location {
    /// In this object.
    Object(Entry),
    /// In an object that this catalog names.
    Catalog(CatalogRef),
}

/// Why a section cannot be changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SectionError {
    /// [`Section::spill`] must be called first.
    #[error(
        "the partition's state has {} entries, which must move to a catalog",
        Section::ENTRIES_MAX
    )]
    Full,
    /// The partition can have no more objects.
    #[error(
        "the partition has reached the limit of {} archived objects: lower the topic's retention, \
         or delete its oldest records",
        Catalog::ENTRIES_MAX
    )]
    CatalogFull,
    /// The caller passed another catalog.
    #[error("the catalog is not the one that the partition's state names")]
    WrongCatalog,
    /// An entry has the wrong offsets, or was not written under the section's version.
    #[error("the offsets or the version of object {name} do not fit the partition's state")]
    Misfit { name: ObjectName },
}

/// Why apply did not accept a section. The result is the same on every replica. On the wire; add
/// variants at the end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ArchiveRefused {
    /// The shard does not host that copy of the partition, or a move has sealed it.
    #[error("the partition is moving, has moved or was deleted")]
    NotOwner,
    /// Another change was applied first.
    #[error("the partition's archive was changed concurrently")]
    Version,
    /// The end falls or exceeds the high watermark, or retained offsets below it have no object.
    #[error("the archived offsets do not fit the partition's log")]
    Offsets,
}

impl Section {
    /// Maximum number of entries outside the catalog. They are part of every checkpoint.
    pub const ENTRIES_MAX: usize = 32;
    pub(crate) const BYTES_MAX: usize =
        HEADER_BYTES + CatalogRef::BYTES + Self::ENTRIES_MAX * Entry::BYTES;

    /// Rises with every applied change.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The archive end: every retained offset below it is archived. It never falls.
    #[must_use]
    pub const fn end(&self) -> Offset {
        self.end
    }

    /// The start of the first object, or the end if there is none.
    #[must_use]
    pub fn start(&self) -> Offset {
        self.catalog.map_or_else(|| self.entries_start(), |catalog| catalog.start)
    }

    fn entries_start(&self) -> Offset {
        self.entries.first().map_or(self.end, |first| first.start)
    }

    /// Whether the section names no object.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.catalog.is_none() && self.entries.is_empty()
    }

    /// Whether [`Self::spill`] must precede the next [`Self::append`].
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.entries.len() >= Self::ENTRIES_MAX
    }

    /// The entries after those of the catalog, oldest first.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The catalog with the older entries.
    #[must_use]
    pub const fn catalog(&self) -> Option<&CatalogRef> {
        self.catalog.as_ref()
    }

    /// The progress of the last erasure.
    #[must_use]
    pub const fn erasure(&self) -> ErasureProgress {
        self.erasure
    }

    /// Returns `None` if no object has `offset`.
    #[must_use]
    pub fn locate(&self, offset: Offset) -> Option<Location> {
        if let Some(index) = entry::position(&self.entries, offset) {
            return Some(Location::Object(self.entries[index]));
        }

        let catalog = self.catalog?;
        (catalog.start..catalog.end).contains(&offset).then_some(Location::Catalog(catalog))
    }

    /// The size of the batches in all named objects.
    #[must_use]
    pub fn batch_bytes(&self) -> u64 {
        let older = self.catalog.map_or(0, |catalog| catalog.batch_bytes);
        older + entry::batch_bytes(&self.entries)
    }

    /// The largest timestamp in all named objects.
    #[must_use]
    pub fn max_timestamp(&self) -> Option<TimestampMs> {
        let older = self.catalog.map(|catalog| catalog.max_timestamp);
        self.entries.iter().map(|entry| entry.max_timestamp).chain(older).max()
    }

    /// Adds an object at the end. It may start later if the offsets in between are trimmed.
    ///
    /// # Errors
    /// [`SectionError::Misfit`] or [`SectionError::Full`].
    pub fn append(&mut self, entry: Entry, log_start: Offset) -> Result<(), SectionError> {
        let starts = self.end..=self.end.max(log_start);
        let is_next = starts.contains(&entry.start) && entry.start < entry.end;
        if !is_next || entry.version != self.version {
            return Err(SectionError::Misfit { name: entry.name() });
        }

        if entry.start > self.end {
            self.drop_trimmed(log_start);
        }
        if self.is_full() {
            return Err(SectionError::Full);
        }

        self.entries.push(entry);
        self.end = entry.end;
        Ok(())
    }

    /// Drops the entries that are trimmed, and the catalog if all its entries are.
    pub fn drop_trimmed(&mut self, log_start: Offset) {
        self.catalog = self.catalog.filter(|catalog| catalog.end > log_start);
        self.entries.retain(|entry| entry.end > log_start);
    }

    /// Sets [`Self::erasure`].
    pub fn set_erasure(&mut self, progress: ErasureProgress) {
        self.erasure = progress;
    }

    /// Moves all entries that are not trimmed into a new catalog, if there are any. `catalog` is
    /// the one that the section names, and is ignored if it names none.
    ///
    /// # Errors
    /// [`SectionError::WrongCatalog`] or [`SectionError::CatalogFull`].
    pub fn spill(
        &mut self,
        catalog: &Catalog,
        log_start: Offset,
        random: u64,
    ) -> Result<Option<NewCatalog>, SectionError> {
        let mut entries = [self.older_entries(catalog)?, self.entries()].concat();
        entries.retain(|entry| entry.end > log_start);
        if entries.len() > Catalog::ENTRIES_MAX {
            return Err(SectionError::CatalogFull);
        }

        self.entries.clear();
        Ok(self.set_catalog(&Catalog { entries }, random))
    }

    /// Replaces the entries that have the offsets of `rewritten`. Only if one of them is in the
    /// catalog is `catalog` used, and a new catalog returned.
    ///
    /// # Errors
    /// [`SectionError::Misfit`] or [`SectionError::WrongCatalog`].
    pub fn replace(
        &mut self,
        rewritten: &[Entry],
        catalog: &Catalog,
        random: u64,
    ) -> Result<Option<NewCatalog>, SectionError> {
        let changes_catalog = rewritten.iter().any(|entry| entry.start < self.entries_start());
        let older: &[Entry] = if changes_catalog { self.older_entries(catalog)? } else { &[] };

        let mut entries = [older, self.entries()].concat();
        for new in rewritten {
            let misfit = SectionError::Misfit { name: new.name() };
            let index = entry::position(&entries, new.start).ok_or(misfit)?;
            let old = &mut entries[index];
            if new.start != old.start || new.end != old.end || new.version != self.version {
                return Err(misfit);
            }
            *old = *new;
        }

        self.entries = entries.split_off(older.len());
        if !changes_catalog {
            return Ok(None);
        }
        Ok(self.set_catalog(&Catalog { entries }, random))
    }

    /// The entries of `catalog`. A stale catalog is rejected, because it may name deleted objects.
    fn older_entries<'a>(&self, catalog: &'a Catalog) -> Result<&'a [Entry], SectionError> {
        let Some(reference) = self.catalog else { return Ok(&[]) };
        if digest(&catalog.encode()) != reference.digest {
            return Err(SectionError::WrongCatalog);
        }
        Ok(catalog.entries())
    }

    fn set_catalog(&mut self, catalog: &Catalog, random: u64) -> Option<NewCatalog> {
        let bytes = catalog.encode();
        self.catalog = catalog.reference(self.version, random, digest(&bytes));
        Some(NewCatalog { name: self.catalog?.name(), bytes })
    }

    /// The section from which a change starts, on the copy of the partition that `arrived_by`
    /// created. A later copy has higher versions, so a replaced copy cannot delete its objects.
    #[must_use]
    pub fn for_copy(&self, arrived_by: Option<MoveId>) -> Self {
        let first_version = arrived_by.map_or(0, MoveId::get).saturating_mul(VERSIONS_PER_MOVE);
        Self { version: self.version.max(first_version), ..self.clone() }
    }

    /// The section that follows this one if `proposed` is applied to a log with `progress`.
    ///
    /// # Errors
    /// [`ArchiveRefused::Version`] or [`ArchiveRefused::Offsets`].
    pub fn successor(&self, proposed: &Self, progress: Progress) -> Result<Self, ArchiveRefused> {
        if proposed.version != self.version {
            return Err(ArchiveRefused::Version);
        }
        if proposed.end < self.end || !proposed.fits(progress) {
            return Err(ArchiveRefused::Offsets);
        }

        let version = self.version.checked_add(1).ok_or(ArchiveRefused::Version)?;
        Ok(Self { version, ..proposed.clone() })
    }

    /// Whether the section ends within the log, and has every retained offset below its end.
    pub(crate) fn fits(&self, progress: Progress) -> bool {
        self.start() <= progress.log_start() && self.end <= progress.high_watermark()
    }

    /// Whether this section, which comes from another replica or shard, may replace `other`.
    pub(crate) fn supersedes(&self, other: &Self) -> bool {
        self.version >= other.version && self.end >= other.end
    }

    /// The size of [`Self::encode`]'s result.
    #[must_use]
    pub fn encoded_bytes(&self) -> usize {
        let catalog_bytes = if self.catalog.is_some() { CatalogRef::BYTES } else { 0 };
        HEADER_BYTES + catalog_bytes + self.entries.len() * Entry::BYTES
    }

    /// Encodes the section.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let has_catalog = if self.catalog.is_some() { flag::HAS_CATALOG } else { 0 };
        let is_swept = if self.erasure.swept_round.is_some() { flag::IS_SWEPT } else { 0 };

        let mut bytes: Vec<u8> = Vec::with_capacity(self.encoded_bytes());
        bytes.put_u8(has_catalog | is_swept);
        bytes.put_u64(self.version);
        bytes.put_u64(self.end.get());
        bytes.put_u64(self.erasure.erasure);
        bytes.put_u64(self.erasure.searched_end.get());
        bytes.put_u64(self.erasure.swept_round.unwrap_or(0));

        if let Some(catalog) = &self.catalog {
            catalog.put(&mut bytes);
        }
        for entry in &self.entries {
            entry.put(&mut bytes);
        }
        bytes.into()
    }

    /// Returns `None` unless [`Self::encode`] can have written the bytes.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut header, mut rest) = bytes.split_at_checked(HEADER_BYTES)?;
        let flags = header.get_u8();
        let has_catalog = flags & flag::HAS_CATALOG != 0;
        let is_swept = flags & flag::IS_SWEPT != 0;

        let section = Self {
            version: header.get_u64(),
            end: Offset::new(header.get_u64()),
            erasure: ErasureProgress {
                erasure: header.get_u64(),
                searched_end: Offset::new(header.get_u64()),
                swept_round: is_swept.then_some(header.get_u64()),
            },
            catalog: if has_catalog { Some(CatalogRef::get(&mut rest)?) } else { None },
            entries: entry::decode_list(rest, Self::ENTRIES_MAX)?,
        };

        // Unknown flags do not encode to the same bytes.
        (section.is_contiguous() && section.encode() == bytes).then_some(section)
    }

    fn is_contiguous(&self) -> bool {
        self.catalog.is_none_or(|catalog| catalog.end == self.entries_start())
            && self.entries.last().is_none_or(|last| last.end == self.end)
    }
}
