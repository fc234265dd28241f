//! Scans the batches of a file, header by header.

use bytes::Bytes;
use quipu_types::Offset;
use quipu_types::record::{BatchHeader, HEADER_BYTES, ValidatedBatch};

use crate::error::{Corruption, Defect, ScanError};
use crate::index::{BatchPlacement, SparseIndex};
use crate::window::{Window, to_u64, to_usize};

/// The position in a batch at which the checksummed bytes start: the attributes field.
const CHECKED_FROM: usize = 21;
const MAGIC_AT: usize = 16;
const MAGIC: u8 = 2;

/// A batch whose header is consistent with the preceding batch. Its records are not verified yet.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocatedBatch {
    pub(crate) header: BatchHeader,
    pub(crate) position: u64,
    /// Bytes of the whole batch.
    pub(crate) length: usize,
    /// The offset after its last record.
    pub(crate) next: Offset,
}

impl LocatedBatch {
    /// Where the next batch begins.
    pub(crate) fn end(&self) -> u64 {
        self.position + to_u64(self.length)
    }

    pub(crate) fn placement(&self) -> BatchPlacement {
        BatchPlacement {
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
) -> Result<LocatedBatch, ScanError> {
    let path = window.path();
    let mismatch = |field, expected, found| {
        let defect = Defect::Mismatch { field, expected, found };
        ScanError::from(Corruption::at_byte(path, position, defect))
    };

    let remaining_bytes = window.end() - position;
    if remaining_bytes < to_u64(HEADER_BYTES) {
        return Err(mismatch("bytes of a batch header", to_u64(HEADER_BYTES), remaining_bytes));
    }

    let bytes = window.get(position, HEADER_BYTES)?;
    let header = BatchHeader::decode(&bytes).expect("enough bytes for a header were read");
    if header.base_offset != expected {
        return Err(mismatch("base offset", expected.get(), header.base_offset.get()));
    }
    if bytes[MAGIC_AT] != MAGIC {
        return Err(mismatch("magic", MAGIC.into(), bytes[MAGIC_AT].into()));
    }

    let count = u64::try_from(header.record_count).unwrap_or(0);
    if count == 0 || header.last_offset_delta != header.record_count - 1 {
        let delta = u64::try_from(header.last_offset_delta).unwrap_or(u64::MAX);
        return Err(mismatch("record count", delta.wrapping_add(1), count));
    }

    let prefix_bytes = i64::try_from(BatchHeader::LENGTH_PREFIX_BYTES).expect("twelve fits");
    let declared_bytes = i64::from(header.batch_length) + prefix_bytes;
    let length = u64::try_from(declared_bytes).unwrap_or(0);
    if length < to_u64(HEADER_BYTES) || length > remaining_bytes {
        return Err(mismatch("batch length", remaining_bytes, length));
    }

    let length = to_usize(length);
    Ok(LocatedBatch { header, position, length, next: expected.plus(count) })
}

/// Returns the bytes of a batch after verifying its checksum and leader epoch.
pub(crate) fn read_verified(
    window: &mut Window<'_>,
    found: &LocatedBatch,
    index: &SparseIndex,
) -> Result<Bytes, ScanError> {
    let path = window.path();
    let header = &found.header;
    let position = found.position;
    let mismatch = |field, expected, found| {
        Corruption::at_byte(path, position, Defect::Mismatch { field, expected, found })
    };

    let bytes = window.get(found.position, found.length)?;
    let computed_crc = crc32c::crc32c(&bytes[CHECKED_FROM..]);
    if computed_crc != header.crc {
        return Err(mismatch("checksum", computed_crc.into(), header.crc.into()).into());
    }

    // The leader epoch is the only field outside the checksum that no other check covers.
    if let Some(epoch) = index.epoch_of(header.base_offset)
        && epoch != header.leader_epoch
    {
        let expected = i64::from(epoch.get());
        let found = i64::from(header.leader_epoch.get());
        return Err(
            mismatch("leader epoch", expected.cast_unsigned(), found.cast_unsigned()).into()
        );
    }
    Ok(bytes)
}

/// Like [`read_verified`], but also validates the other fields of the header.
pub(crate) fn read_validated(
    window: &mut Window<'_>,
    found: &LocatedBatch,
    index: &SparseIndex,
) -> Result<ValidatedBatch, ScanError> {
    let bytes = read_verified(window, found, index)?;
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
        index.push(found.placement(), interval);
        position = found.end();
        next = found.next;
    }
    Ok((index, next))
}
