//! An object of the archive. The hashes are computed from the input, so that the parsers behind them
//! are reached. Its first byte is the number of blocks.

use quipu_segment::object::{ObjectBuilder, ObjectSummary, digest, verify_object};
use quipu_types::record::{BatchBuilder, Record};
use quipu_types::{Offset, TimestampMs};

use crate::{Seed, Verdict};

const HEADER_BYTES: usize = 5;
const ENTRY_BYTES: usize = 56;

pub(crate) fn run(input: &[u8]) -> Verdict {
    let Some((&block_count, object)) = input.split_first() else { return Verdict::Refused };
    let mut object = object.to_vec();
    let Some(summary) = seal(&mut object, block_count.into()) else { return Verdict::Refused };
    let Ok(batches) = verify_object(&summary, &object.into()) else { return Verdict::Refused };

    let mut builder = ObjectBuilder::new(0);
    for batch in &batches {
        builder.push(batch.bytes().clone()).expect("verified batches are consecutive");
    }
    if let Some(rebuilt) = builder.finish() {
        assert_eq!(rebuilt.summary.end, summary.end);
        assert_eq!(rebuilt.summary.batch_bytes, summary.batch_bytes);
        verify_object(&rebuilt.summary, &rebuilt.bytes).expect("a built object is valid");
    }
    Verdict::Accepted
}

/// Corrects the hashes of the blocks, and returns a summary that matches the index.
fn seal(object: &mut [u8], block_count: usize) -> Option<ObjectSummary> {
    let index_at = object.len().checked_sub(HEADER_BYTES + block_count * ENTRY_BYTES)?;
    let (batches, index) = object.split_at_mut(index_at);

    let mut end = Offset::ZERO;
    let mut position = 0;
    for entry in index[HEADER_BYTES..].chunks_mut(ENTRY_BYTES) {
        end = Offset::new(u64::from_be_bytes(*entry.first_chunk()?));
        let block_end = usize::try_from(u64::from_be_bytes(*entry[8..].first_chunk()?)).ok()?;
        let block = batches.get(position..block_end).unwrap_or_default();
        entry[24..].copy_from_slice(&digest(block));
        position = block_end;
    }

    Some(ObjectSummary {
        start: Offset::ZERO,
        end,
        batch_bytes: u32::try_from(batches.len()).ok()?,
        index_bytes: u32::try_from(index.len()).ok()?,
        index_digest: digest(index),
        max_timestamp: TimestampMs::new(0),
    })
}

pub(crate) fn seeds() -> Vec<Seed> {
    let mut batch = BatchBuilder::new(TimestampMs::new(0));
    batch.push(&Record::default()).expect("the record is valid");
    let mut builder = ObjectBuilder::new(0);
    builder.push(batch.finish_plain().bytes().clone()).expect("the batch is valid");

    let mut input = vec![1];
    input.extend_from_slice(&builder.finish().expect("it has a batch").bytes);
    vec![("ok-one-block", input)]
}
