//! The catalog: an object with the entries that no longer fit into the section.

use bytes::{Buf, BufMut, Bytes};
use quipu_segment::Extent;
use quipu_segment::object::{Digest, digest};
use quipu_types::{Offset, TimestampMs};

use super::entry::{self, Entry};
use super::name::ObjectName;

/// The format version and three reserved bytes. Persisted; never reuse.
const HEADER: [u8; 4] = [1, 0, 0, 0];

/// Contiguous entries, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    pub(super) entries: Vec<Entry>,
}

/// Names a catalog, and sums up its entries, so that most decisions need not load it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CatalogRef {
    /// The start of the first entry.
    pub start: Offset,
    /// The end of the last entry.
    pub end: Offset,
    /// The version of the section under which the catalog was written.
    pub version: u64,
    /// Distinguishes the attempts under one version.
    pub random: u64,
    /// The number of entries.
    pub entry_count: u32,
    /// The hash of the whole catalog.
    pub digest: Digest,
    /// The size of the batches of all entries.
    pub batch_bytes: u64,
    /// The largest timestamp of a record.
    pub max_timestamp: TimestampMs,
    /// The retention time of the first entry.
    pub first_retention_time: TimestampMs,
    /// The latest retention time of an entry.
    pub max_retention_time: TimestampMs,
    /// The highest erasure of an entry.
    pub erasure: u64,
}

/// A catalog that must be in the bucket before the section that names it is proposed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCatalog {
    /// The name of the object.
    pub name: ObjectName,
    /// The contents of the object.
    pub bytes: Bytes,
}

/// Why an object is not the catalog that a section names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCatalog {
    /// It is truncated or padded.
    #[error("the catalog has {found} bytes, but {expected} were written")]
    Size { found: u64, expected: u64 },
    /// It was changed or swapped.
    #[error("the catalog's hash differs from that of the bytes that were written")]
    Digest,
    /// Its version is unknown, or its fields contradict each other or the reference.
    #[error("the catalog is inconsistent, or a newer release wrote it")]
    Inconsistent,
}

impl Catalog {
    /// Maximum number of entries, which limits a catalog to 26 MiB of memory.
    pub const ENTRIES_MAX: usize = 1 << 18;

    /// Verifies and decodes the catalog that `reference` names.
    ///
    /// # Errors
    /// [`InvalidCatalog`].
    pub fn decode(bytes: &[u8], reference: &CatalogRef) -> Result<Self, InvalidCatalog> {
        let found = bytes.len() as u64;
        let expected = reference.object_bytes();
        if found != expected {
            return Err(InvalidCatalog::Size { found, expected });
        }
        if digest(bytes) != reference.digest {
            return Err(InvalidCatalog::Digest);
        }

        let catalog = Self::parse(bytes).ok_or(InvalidCatalog::Inconsistent)?;
        let summary = catalog.reference(reference.version, reference.random, reference.digest);
        if summary != Some(*reference) {
            return Err(InvalidCatalog::Inconsistent);
        }
        Ok(catalog)
    }

    /// Reads what [`Self::encode`] wrote. Unlike [`Self::decode`], it accepts a forged catalog.
    #[must_use]
    pub fn parse(bytes: &[u8]) -> Option<Self> {
        let list = bytes.strip_prefix(&HEADER)?;
        let entries = entry::decode_list(list, Self::ENTRIES_MAX)?;
        Some(Self { entries })
    }

    /// The contents of the object.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(HEADER.len() + self.entries.len() * Entry::BYTES);
        bytes.extend_from_slice(&HEADER);
        for entry in &self.entries {
            entry.put(&mut bytes);
        }
        bytes.into()
    }

    /// The entries, oldest first. The first ones may be trimmed, and their objects deleted.
    #[must_use]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The entry that contains `offset`.
    #[must_use]
    pub fn find(&self, offset: Offset) -> Option<&Entry> {
        self.entries.get(entry::position(&self.entries, offset)?)
    }

    /// Returns `None` if the catalog is empty.
    pub(super) fn reference(
        &self,
        version: u64,
        random: u64,
        digest: Digest,
    ) -> Option<CatalogRef> {
        let entries = &self.entries;
        let first = entries.first()?;
        Some(CatalogRef {
            start: first.start,
            end: entries.last()?.end,
            version,
            random,
            entry_count: u32::try_from(entries.len()).expect("ENTRIES_MAX fits"),
            digest,
            batch_bytes: entry::batch_bytes(entries),
            max_timestamp: entries.iter().map(|entry| entry.max_timestamp).max()?,
            first_retention_time: first.retention_time,
            max_retention_time: entries.iter().map(|entry| entry.retention_time).max()?,
            erasure: entries.iter().map(|entry| entry.erasure).max()?,
        })
    }
}

impl CatalogRef {
    pub(super) const BYTES: usize = 108;

    /// The name of the catalog.
    #[must_use]
    pub const fn name(&self) -> ObjectName {
        ObjectName::Catalog { version: self.version, random: self.random }
    }

    /// The size of the catalog itself.
    #[must_use]
    pub fn object_bytes(&self) -> u64 {
        HEADER.len() as u64 + u64::from(self.entry_count) * Entry::BYTES as u64
    }

    /// All objects of the catalog as one segment, for retention.
    #[must_use]
    pub const fn extent(&self) -> Extent {
        Extent {
            base: self.start,
            next: self.end,
            bytes: self.batch_bytes,
            max_timestamp: Some(self.max_retention_time),
            is_sealed: true,
        }
    }

    pub(super) fn put(&self, bytes: &mut impl BufMut) {
        bytes.put_u64(self.start.get());
        bytes.put_u64(self.end.get());
        bytes.put_u64(self.version);
        bytes.put_u64(self.random);
        bytes.put_u32(self.entry_count);
        bytes.put_slice(&self.digest);
        bytes.put_u64(self.batch_bytes);
        bytes.put_i64(self.max_timestamp.get());
        bytes.put_i64(self.first_retention_time.get());
        bytes.put_i64(self.max_retention_time.get());
        bytes.put_u64(self.erasure);
    }

    pub(super) fn get(bytes: &mut &[u8]) -> Option<Self> {
        let mut fields = bytes.split_off(..Self::BYTES)?;
        let reference = Self {
            start: Offset::new(fields.get_u64()),
            end: Offset::new(fields.get_u64()),
            version: fields.get_u64(),
            random: fields.get_u64(),
            entry_count: fields.get_u32(),
            digest: entry::get_digest(&mut fields),
            batch_bytes: fields.get_u64(),
            max_timestamp: TimestampMs::new(fields.get_i64()),
            first_retention_time: TimestampMs::new(fields.get_i64()),
            max_retention_time: TimestampMs::new(fields.get_i64()),
            erasure: fields.get_u64(),
        };

        let count = u64::from(reference.entry_count);
        let is_valid = reference.start < reference.end
            && (1..=Catalog::ENTRIES_MAX as u64).contains(&count)
            && reference.batch_bytes <= count * u64::from(u32::MAX);
        is_valid.then_some(reference)
    }
}
