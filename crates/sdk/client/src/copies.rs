//! Redriven copies in a store. A copy is addressed to groups or queues, and belongs to no stream, so
//! every other reader skips it.

use std::sync::Arc;

use quipu_types::dead_letters::{REDRIVE_GROUP, REDRIVE_ORIGIN, parse_origin};

use crate::shared::Shared;
use crate::stream::Streams;
use crate::{End, Error, ReaderBuilder, Record, Result, Start};

/// A limit that every batch exceeds, so that a reader fetches and buffers as little as it can.
const ONE_BATCH_BYTES: usize = 1;

/// Which redriven copies a reader of a store returns. In other topics, it returns all records.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Copies {
    /// No copies, so each event appears once.
    #[default]
    None,
    /// The copies that were redriven for this group or for all groups.
    ForGroup(Arc<str>),
    /// All copies.
    All,
}

impl Copies {
    /// Whether a reader with this choice leaves out `record`.
    pub fn skips(&self, record: &Record) -> bool {
        if !record.is_in_store || !record.is_copy() {
            return false;
        }
        match self {
            Self::None => true,
            Self::ForGroup(group) => {
                record.header_text(REDRIVE_GROUP).is_some_and(|it| it != &**group)
            }
            Self::All => false,
        }
    }
}

impl Streams {
    /// The event to trust in place of `record`. Any publisher of a store can forge a copy, so for a
    /// copy in a store this reads the event that the copy names. It returns `None` if that store has
    /// no such event. Any other record is returned as it is, without a call.
    ///
    /// # Errors
    /// The store cannot be read.
    pub async fn original(&self, record: &Record) -> Result<Option<Record>> {
        if !record.is_in_store || !record.is_copy() {
            return Ok(Some(record.clone()));
        }
        let origin = record.header_text(REDRIVE_ORIGIN).and_then(parse_origin);
        let Some((topic, partition, offset)) = origin else { return Ok(None) };
        if topic != &*record.topic {
            return Ok(None);
        }

        let original = record_at(&self.shared, topic, partition, offset).await?;
        Ok(original.filter(|it| !it.is_copy()))
    }
}

/// The record at a position, even if it is a copy. `None` if there is no readable record.
async fn record_at(
    shared: &Arc<Shared>,
    topic: &str,
    partition: u32,
    offset: u64,
) -> Result<Option<Record>> {
    let reading = async {
        if partition >= shared.written_topic(topic).await?.partitions() {
            return Ok(None);
        }
        // The reader must not end after `offset`, because it would wait for an offset that the
        // partition has not reached.
        let builder = ReaderBuilder::new(Arc::clone(shared), topic)
            .partitions([partition])
            .from(Start::Offset(offset))
            .until(End::Latest)
            .copies(Copies::All)
            .fetch_bytes(ONE_BATCH_BYTES)
            .buffer_bytes(ONE_BATCH_BYTES);
        let mut reader = builder.open().await?;
        reader.next().await.transpose()
    };
    match Box::pin(reading).await {
        Ok(first) => Ok(first.filter(|record| record.offset == offset)),
        Err(Error::OffsetOutOfRange(_) | Error::Undecodable(_)) => Ok(None),
        Err(error) if error.is_not_found() => Ok(None),
        Err(error) => Err(error),
    }
}
