//! A partition to which invalid batches are sent.

use std::fmt::Display;

use anyhow::{Result, ensure};
use quipu_proto::v1;

use crate::api::bad_input::bench::{Bench, Topic};
use crate::api::bad_input::call;
use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::api::bad_input::refusal::Reply;

/// The partition and its expected log end.
pub(crate) struct Victim<'a> {
    pub(crate) bench: &'a Bench,
    pub(crate) topic: Topic,
    pub(crate) partition: u32,
    /// The next offset, based on the batches accepted so far.
    pub(crate) end: u64,
    /// The acknowledgement level to request.
    pub(crate) acks: v1::Acks,
}

impl<'a> Victim<'a> {
    /// Creates a dedicated topic with one partition.
    pub(crate) async fn create(
        bench: &'a Bench,
        name: &str,
        config: &[(&str, &str)],
    ) -> Result<Self> {
        let topic = bench.topic(name, 1, config).await?;
        Ok(Self { bench, topic, partition: 0, end: 0, acks: v1::Acks::Quorum })
    }

    /// Sends bytes as a batch to the leader.
    pub(crate) async fn send(&self, records: Vec<u8>) -> Result<Reply<v1::ProduceResult>> {
        let batch = v1::ProduceBatch {
            topic_id: self.topic.id.clone(),
            partition: self.partition,
            records: records.into(),
        };
        let acks = i32::from(self.acks);
        let send = async |node| call::append(&node, acks, batch.clone()).await;
        self.bench.at_leader(&self.topic, self.partition, send).await
    }

    /// Runs one case. Either the batch is rejected and the log end is unchanged, or the batch is
    /// accepted and gets the next offsets.
    pub(crate) async fn case(
        &mut self,
        catalogue: &mut Catalogue,
        name: impl Display,
        want: impl Into<Want>,
        records: Vec<u8>,
    ) -> Result<()> {
        let want = want.into();
        let reply = self.send(records).await?;
        catalogue.case(&name, want, &reply);
        let end = self.bench.end(&self.topic, self.partition).await?;
        let moved = match &reply {
            Ok(result) => self.is_dense(result, end),
            Err(_) if end == self.end => Ok(()),
            Err(_) => Err(anyhow::anyhow!(
                "the batch was rejected, but the log end moved from {} to {end}",
                self.end
            )),
        };
        self.end = end;
        catalogue.note(name, moved);
        Ok(())
    }

    fn is_dense(&self, result: &v1::ProduceResult, end: u64) -> Result<()> {
        if result.is_duplicate {
            ensure!(end == self.end, "a duplicate moved the end from {} to {end}", self.end);
            return Ok(());
        }
        let base = result.base_offset;
        ensure!(base == Some(self.end), "base offset {base:?}, the end was {}", self.end);
        ensure!(end > self.end, "the batch was accepted, but the log end stayed at {end}");
        Ok(())
    }

    /// Final check that the log end is where the last case left it.
    pub(crate) async fn is_end_unchanged(&self) -> Result<()> {
        let end = self.bench.end(&self.topic, self.partition).await?;
        ensure!(end == self.end, "{}: end {end}, not {}", self.topic.name, self.end);
        Ok(())
    }
}
