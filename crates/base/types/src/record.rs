//! The record batch: Kafka's RecordBatch v2. The same format is used from the producer to the disk
//! to the consumer.
//!
//! `docs/formats/record-batch.md` describes the byte layout. The checksum does not cover
//! `base_offset` and `leader_epoch`, so the broker can assign them without changing the rest.
//!
//! A producer fills a [`BatchBuilder`] and gets a [`ValidatedBatch`]. Each component that receives
//! the bytes validates them once with [`ValidatedBatch::parse`]. A reader iterates over
//! [`ValidatedBatch::records`].

mod builder;
mod decode;
mod error;
mod fence;
mod fields;
mod gaps;
mod header;
mod marker;
mod validate;
mod varint;
mod walk;

pub use builder::BatchBuilder;
pub use decode::{IndexedRecords, Inspection, RecordsIter};
pub use error::{PushError, RecordError, RecordField};
pub use fence::{FENCE_EPOCH, FENCE_KEY};
pub use fields::{Record, RecordHeader};
pub use header::{BatchHeader, Codec, HEADER_BYTES, TimestampType};
pub use validate::{InvalidBatch, ValidatedBatch};
