//! Makes a partly trimmed batch comparable between replicas.

use bytes::Bytes;
use quipu_types::Offset;
use quipu_types::record::{BatchHeader, Codec, HEADER_BYTES, ValidatedBatch};

use crate::contents;

/// The bytes by which replicas compare a stored batch. They are the same whether, and in however
/// many steps, a replica has erased the records below `log_start`. They need not be a valid batch.
#[must_use]
pub fn without_trimmed(stored: Bytes, log_start: Offset) -> Bytes {
    if BatchHeader::decode(&stored).is_none_or(|header| header.base_offset >= log_start) {
        return stored;
    }

    // An erasure also keeps a batch that cannot be decoded.
    let Ok(batch) = ValidatedBatch::parse(stored.clone()) else { return stored };
    let Some(rest) = quipu_compression::erase(&batch, |offset, _| offset < log_start) else {
        return stored;
    };
    if let Some(empty) = rest.cut_to(log_start, rest.header().end_offset()) {
        return empty.bytes().clone();
    }

    // Ignore the codec, because a batch loses it at the first step at which it saves nothing.
    let Some(section) = contents::plain(&rest) else { return stored };
    let header = *rest.header();
    let attributes = BatchHeader::attributes(Codec::None, header.timestamp_type());
    let mut bytes = vec![0; HEADER_BYTES];
    BatchHeader { attributes, batch_length: 0, crc: 0, ..header }.encode_into(&mut bytes);
    bytes.push(u8::from(header.is_transactional()));
    bytes.extend_from_slice(&section);
    bytes.into()
}

#[cfg(test)]
mod tests {
    use quipu_types::TimestampMs;
    use quipu_types::record::{BatchBuilder, Record, RecordHeader};

    use super::*;

    /// The models of segments and partitions use the function too, so they cannot find its faults.
    #[test]
    fn a_change_of_a_record_shows_unless_the_record_is_trimmed() {
        let compared = |records: &[Record], log_start: usize| {
            let mut builder = BatchBuilder::new(TimestampMs::new(0));
            for record in records {
                builder.push(record).unwrap();
            }
            without_trimmed(builder.finish_plain().bytes().clone(), Offset::new(log_start as u64))
        };
        let original = vec![Record::default(); 3];

        for other in [
            Record { key: Some("k".into()), ..Record::default() },
            Record { value: Some("v".into()), ..Record::default() },
            Record { headers: vec![RecordHeader::new("h", None)], ..Record::default() },
        ] {
            for index in [0, 1, 2] {
                let mut changed = original.clone();
                changed[index] = other.clone();
                for start in [0, 1, 2] {
                    let is_same = compared(&changed, start) == compared(&original, start);
                    assert_eq!(is_same, index < start, "{other:?} at {index}, from {start}");
                }
            }
        }
    }

    #[test]
    fn a_partly_trimmed_batch_is_compared_by_its_retained_records() {
        let compared = |values: [u8; 2], codec| {
            let timestamp = TimestampMs::new(0);
            let mut builder = BatchBuilder::new(timestamp);
            for byte in values {
                let value = Some(Bytes::from(vec![byte; 500]));
                builder.push(&Record { timestamp, value, ..Record::default() }).unwrap();
            }
            let batch = quipu_compression::finish(builder, codec).unwrap();
            without_trimmed(batch.bytes().clone(), Offset::new(1))
        };

        let expected = compared([1, 2], Codec::None);
        assert_eq!(compared([1, 2], Codec::Lz4), expected);
        assert_eq!(compared([9, 2], Codec::None), expected);
        assert_ne!(compared([1, 9], Codec::None), expected);
    }
}
