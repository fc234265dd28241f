//! Scans the batches of a file, header by header.

use bytes::Bytes;
use quipu_types::Offset;
use quipu_types::record::{BatchHeader, HEADER_BYTES, ValidatedBatch};

use crate::error::{Corruption, Defect, ScanError};
use crate::index::{SparseIndex, StoredPlace};
use crate::window::{Window, to_usize, widen};

/// The position in a batch at which the checksummed bytes start: the attributes field.
const CHECKED_FROM: usize = 21;
const MAGIC_AT: usize = 16;
const MAGIC: u8 = 2;

/// A batch whose header is consistent with the preceding batch. Its records are not verified yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found {
    pub(crate) header: BatchHeader,
    pub(crate) position: u64,
    /// Bytes of the whole batch.
    pub(crate) length: usize,
    /// The offset after its last record.
    pub(crate) next: Offset,
}

impl Found {
    /// Where the next batch begins.
    pub(crate) fn end(&self) -> u64 {
        self.position + widen(self.length)
    }

    pub(crate) fn place(&self) -> StoredPlace {
        StoredPlace {
            offset: self.header.base_offset,
            position: self.position,
            epoch: self.header.leader_epoch,
            max_timestamp: self.header.max_timestamp,
        }
    }
}

/// Finds the batch at `position`, which must begin with the offset `expected`.
pub(crate) fn find(
    window: &mut Window<'_>,
    position: u64,
    expected: Offset,
) -> Result<Found, ScanError> {
    let path = window.path();
    let damage = |field, expected, found| {
        let defect = Defect::Mismatch { field, expected, found };
        ScanError::from(Corruption::at_byte(path, position, defect))
    };

    let left = window.end() - position;
    if left < widen(HEADER_BYTES) {
        return Err(damage("bytes of a batch header", widen(HEADER_BYTES), left));
    }

    let bytes = window.get(position, HEADER_BYTES)?;
    let header = BatchHeader::decode(&bytes).expect("enough bytes for a header were read");
    if header.base_offset != expected {
        return Err(damage("base offset", expected.get(), header.base_offset.get()));
    }
    if bytes[MAGIC_AT] != MAGIC {
        return Err(damage("magic", MAGIC.into(), bytes[MAGIC_AT].into()));
    }

    let count = u64::try_from(header.record_count).unwrap_or(0);
    if count == 0 || header.last_offset_delta != header.record_count - 1 {
        let delta = u64::try_from(header.last_offset_delta).unwrap_or(u64::MAX);
        return Err(damage("record count", delta.wrapping_add(1), count));
    }

    let declared = i64::from(header.batch_length) + widen_prefix();
    let length = u64::try_from(declared).unwrap_or(0);
    if length < widen(HEADER_BYTES) || length > left {
        return Err(damage("batch length", left, length));
    }

    let length = to_usize(length);
    Ok(Found { header, position, length, next: expected.plus(count) })
}

/// Returns the bytes of a batch after verifying its checksum and leader epoch.
pub(crate) fn verified(
    window: &mut Window<'_>,
    found: &Found,
    index: &SparseIndex,
) -> Result<Bytes, ScanError> {
    let path = window.path();
    let header = &found.header;
    let position = found.position;
    let damage = |field, expected, found| {
        Corruption::at_byte(path, position, Defect::Mismatch { field, expected, found })
    };

    let bytes = window.get(found.position, found.length)?;
    let computed = crc32c::crc32c(&bytes[CHECKED_FROM..]);
    if computed != header.crc {
        return Err(damage("checksum", computed.into(), header.crc.into()).into());
    }

    // The leader epoch is the only field outside the checksum that no other check covers.
    let stored_under = index.epoch_of(header.base_offset);
    if stored_under.is_some_and(|epoch| epoch != header.leader_epoch) {
        let expected = stored_under.map_or(0, |epoch| i64::from(epoch.get()));
        let found = i64::from(header.leader_epoch.get());
        return Err(damage("leader epoch", expected.cast_unsigned(), found.cast_unsigned()).into());
    }
    Ok(bytes)
}

/// Like [`verified`], but also validates the other fields of the header.
pub(crate) fn read_validated(
    window: &mut Window<'_>,
    found: &Found,
    index: &SparseIndex,
) -> Result<ValidatedBatch, ScanError> {
    let bytes = verified(window, found, index)?;
    ValidatedBatch::parse(bytes).map_err(|error| {
        Corruption::at_byte(window.path(), found.position, Defect::Header(error)).into()
    })
}

/// Indexes the batches from `base` to the window's end. Also returns the offset after the last
/// batch.
pub(crate) fn index_all(
    window: &mut Window<'_>,
    base: Offset,
    interval: u64,
) -> Result<(SparseIndex, Offset), ScanError> {
    let mut index = SparseIndex::default();
    let mut position = 0;
    let mut next = base;
    while position < window.end() {
        let found = find(window, position, next)?;
        index.push(found.place(), interval);
        position = found.end();
        next = found.next;
    }
    Ok((index, next))
}

fn widen_prefix() -> i64 {
    i64::try_from(BatchHeader::LENGTH_PREFIX_BYTES).expect("twelve")
}
