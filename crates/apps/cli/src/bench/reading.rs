//! Reads the published records, to measure their end-to-end latency.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context;
use hdrhistogram::Histogram;
use quipu_client::{Client, Reader, Record, Start};
use tokio::sync::oneshot;

use super::outcome::{Window, micros};

/// A reader that starts at the end of the topic, before the first record is published.
pub(super) struct Reading {
    client: Client,
    topic: String,
    header: String,
    reader: Reader,
}

/// A name for the header with the send time. It differs between runs, which may share a topic.
pub(super) fn header_name() -> String {
    let (random, ..) = uuid::Uuid::new_v4().as_fields();
    format!("bench-{random:08x}")
}

/// Encodes an intended send time, relative to the start of the run, in microseconds.
pub(super) fn header_value(since_start: Duration) -> anyhow::Result<Vec<u8>> {
    Ok(u64::try_from(since_start.as_micros())?.to_be_bytes().to_vec())
}

impl Reading {
    pub(super) async fn open(client: Client, topic: &str, header: &str) -> anyhow::Result<Self> {
        let starts = client.reader(topic).from(Start::Latest).find_starts().await?;
        let reader = client.reader(topic).start_offsets(starts).open().await?;
        Ok(Self { client, topic: topic.to_owned(), header: header.to_owned(), reader })
    }

    /// Records the latency of each record that was due in the window, however late it arrives.
    /// Once `published` resolves, reads to the end of the topic and returns.
    pub(super) async fn measure(
        mut self,
        mut latency_us: Histogram<u64>,
        window: Window,
        published: oneshot::Receiver<()>,
    ) -> anyhow::Result<Histogram<u64>> {
        let latest = self.client.reader(&self.topic).from(Start::Latest);
        let mut finding_ends = Box::pin(async move {
            published.await?;
            anyhow::Ok(latest.find_starts().await?)
        });

        // The end offsets of the partitions that have not been read to their end.
        let mut ends: Option<BTreeMap<u32, u64>> = None;
        while ends.as_ref().is_none_or(|ends| !ends.is_empty()) {
            let record = tokio::select! {
                found = &mut finding_ends, if ends.is_none() => {
                    let positions = self.reader.positions();
                    let ends = ends.insert(found?);
                    ends.retain(|index, end| positions.get(index).unwrap_or(&0) < &*end);
                    continue;
                }
                record = self.reader.next() => record.context("the reader has ended")??,
            };

            let intended =
                self.send_time(&record).map(|since_start| window.run_start + since_start);
            if let Some(intended) = intended
                && window.contains(intended)
            {
                latency_us.saturating_record(micros(intended.elapsed()));
            }
            if let Some(ends) = &mut ends
                && ends.get(&record.partition).is_some_and(|end| record.offset + 1 >= *end)
            {
                ends.remove(&record.partition);
            }
        }
        Ok(latency_us)
    }

    fn send_time(&self, record: &Record) -> Option<Duration> {
        let value = record.header(&self.header)??;
        Some(Duration::from_micros(u64::from_be_bytes(value[..].try_into().ok()?)))
    }
}
