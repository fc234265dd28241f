//! Reads the log for the rows of delays and withdrawals, which `quipu-delivery` defines.

use std::ops::Range;

use bytes::Bytes;
use quipu_compression::with_decompressed;
use quipu_delivery::{Row, marker_rows, record_row};
use quipu_node::error::RouteError;
use quipu_partition::PartitionHandle;
use quipu_types::Offset;
use quipu_types::limits::DECOMPRESSED_BYTES_MAX;
use quipu_types::record::{BatchHeader, HEADER_BYTES, RecordsIter, ValidatedBatch};

use crate::error::{IndexError, Result};
use crate::row::{Derived, Keys};

/// `bytes_max` also bounds the decompressed bytes.
pub(crate) fn derive(
    handle: &PartitionHandle,
    offsets: Range<Offset>,
    bytes_max: usize,
) -> Result<Derived> {
    let from = offsets.start;
    let batches =
        handle.read_committed(from, bytes_max).map_err(|error| IndexError::of_log(from, &error))?;

    let mut rows = Vec::new();
    let mut decoded_bytes = 0;
    let mut last = None;
    for stored in batches {
        let header = BatchHeader::decode(&stored).expect("the log has verified it");
        if header.base_offset >= offsets.end || decoded_bytes > bytes_max {
            break;
        }

        last = Some(header);
        if header.is_queue_marker() {
            rows.extend(rows_of_marker(header.base_offset, stored)?);
        } else if header.has_records() {
            let section = decompress(&header, &stored.slice(HEADER_BYTES..));
            decoded_bytes += section.len();
            let records = RecordsIter::new(header, section).flatten();
            rows.extend(records.filter_map(|(offset, record)| record_row(offset, &record)));
        }
    }

    let last = last.ok_or(RouteError::NotReady)?;
    let to_stored =
        |(key, value): Row| (Keys::DELAYS.row(handle.id(), &[&key]), Bytes::from(value));
    Ok(Derived {
        events: Vec::new(),
        rows: rows.into_iter().map(to_stored).collect(),
        end: last.end_offset(),
        checksum: stored_checksum(handle, &last)?,
    })
}

/// A marker is never skipped, because the records that it withdraws would be delivered.
pub(super) fn rows_of_marker(offset: Offset, stored: Bytes) -> Result<Vec<Row>> {
    let payload = ValidatedBatch::parse(stored).ok().and_then(|batch| batch.queue_payload());
    let rows = payload.and_then(|payload| marker_rows(offset, &payload).ok());
    rows.ok_or_else(|| IndexError::Io {
        offset,
        reason: "its queue marker is malformed".to_owned(),
    })
}

/// A batch that cannot be decompressed has no records. Queues admit its offsets as undecodable.
pub(crate) fn decompress(header: &BatchHeader, stream: &Bytes) -> Bytes {
    let Some(codec) = header.codec() else { return Bytes::new() };
    with_decompressed(codec, stream, DECOMPRESSED_BYTES_MAX, Bytes::copy_from_slice)
        .unwrap_or_default()
}

/// A committed read replaces an aborted batch with an empty one, whose checksum differs.
fn stored_checksum(handle: &PartitionHandle, header: &BatchHeader) -> Result<u32> {
    if !header.is_empty() {
        return Ok(header.crc);
    }
    let end = header.end_offset();
    let stored = handle.checksum_before(end).map_err(|error| IndexError::of_log(end, &error))?;
    Ok(stored.unwrap_or(header.crc))
}
