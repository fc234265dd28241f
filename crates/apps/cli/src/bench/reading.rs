//! Reads the published records, to measure their end-to-end latency.

use std::time::Duration;

use anyhow::Context;
use hdrhistogram::Histogram;
use quipu_client::{Client, Reader, Record, Start};
use tokio::sync::oneshot;

use super::outcome::{Window, micros};

/// A reader that starts at the end of the topic, before the first record is published.
pub(super) struct Reading {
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
    pub(super) async fn open(client: &Client, topic: &str, header: &str) -> anyhow::Result<Self> {
        let starts = client.reader(topic).from(Start::Latest).find_starts().await?;
        let reader = client.reader(topic).start_offsets(starts).open().await?;
        Ok(Self { header: header.to_owned(), reader })
    }

    /// Records the latency of each record that was due in the window, however late it arrives.
    /// Returns when it has as many as `published` announces.
    pub(super) async fn measure(
        mut self,
        mut latency_us: Histogram<u64>,
        window: Window,
        mut published: oneshot::Receiver<u64>,
    ) -> anyhow::Result<Histogram<u64>> {
        let mut expected = None;
        while expected.is_none_or(|count| latency_us.len() < count) {
            let record = tokio::select! {
                count = &mut published, if expected.is_none() => {
                    expected = Some(count?);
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
        }
        Ok(latency_us)
    }

    fn send_time(&self, record: &Record) -> Option<Duration> {
        let value = record.header(&self.header)??;
        Some(Duration::from_micros(u64::from_be_bytes(value[..].try_into().ok()?)))
    }
}
