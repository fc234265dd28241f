//! Reads the original events of dead letters. Nearby ascending offsets share one reader, so that a
//! batch is not fetched and decoded once for each of its events.

use quipu_client::{Client, Copies, End, Error, Reader, Record, Result, Start, framework};

use super::letter::content_bytes;
use super::{DeadLetter, ONE_BATCH_BYTES};

const FETCH_BYTES: usize = 128 << 10;
/// Beyond either of these distances, a new reader is cheaper than reading on.
const SKIPPED_OFFSETS_MAX: u64 = 1_000;
const SKIPPED_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Originals {
    pass: Option<Pass>,
}

struct Pass {
    reader: Reader,
    /// The offset that was last asked for.
    offset: u64,
    /// The first record at or after `offset`.
    record: Record,
}

impl Originals {
    /// The record at the location that a dead letter names, if there is one.
    pub(super) async fn read(
        &mut self,
        client: &Client,
        letter: &DeadLetter,
    ) -> Result<Option<Record>> {
        let (Some(topic), Some(partition), Some(offset)) =
            (&letter.topic, letter.partition, letter.offset)
        else {
            return Ok(None);
        };

        if let Some(pass) = self.pass.take()
            && pass.record.topic == *topic
            && pass.record.partition == partition
        {
            self.pass = none_if_unreadable(Box::pin(pass.advance(offset)).await)?;
        }
        if self.pass.is_none() {
            let opened = Box::pin(Pass::open(client, topic, partition, offset)).await;
            self.pass = none_if_unreadable(opened)?;
        }
        Ok(self.pass.as_ref().map(|it| &it.record).filter(|it| it.offset == offset).cloned())
    }
}

impl Pass {
    async fn open(
        client: &Client,
        topic: &str,
        partition: u32,
        offset: u64,
    ) -> Result<Option<Self>> {
        if partition >= framework::topic(client, topic).await?.partitions() {
            return Ok(None);
        }
        let replay = client
            .replay(topic)
            .partitions([partition])
            .from(Start::Offset(offset))
            .until(End::Latest)
            .copies(Copies::All)
            .fetch_bytes(FETCH_BYTES)
            .buffer_bytes(ONE_BATCH_BYTES);
        let mut reader = replay.open().await?;
        let first = reader.next().await.transpose()?;
        Ok(first.map(|record| Self { reader, offset, record }))
    }

    /// Returns `None` if the offset is behind this pass, far ahead of it, or beyond its end.
    async fn advance(mut self, offset: u64) -> Result<Option<Self>> {
        if offset < self.offset || offset.saturating_sub(self.record.offset) > SKIPPED_OFFSETS_MAX {
            return Ok(None);
        }

        let mut skipped_bytes = 0;
        while self.record.offset < offset {
            if skipped_bytes > SKIPPED_BYTES_MAX {
                return Ok(None);
            }
            let Some(record) = self.reader.next().await else { return Ok(None) };
            self.record = record?;
            skipped_bytes += content_bytes(&self.record);
        }
        self.offset = offset;
        Ok(Some(self))
    }
}

fn none_if_unreadable(result: Result<Option<Pass>>) -> Result<Option<Pass>> {
    match result {
        Err(Error::OffsetOutOfRange(_) | Error::Undecodable(_)) => Ok(None),
        Err(error) if error.is_not_found() => Ok(None),
        result => result,
    }
}
