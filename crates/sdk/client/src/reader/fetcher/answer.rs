//! Handling of fetch responses, broken streams and unresponsive servers.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_proto::v1;
use quipu_types::record::ValidatedBatch;
use quipu_types::{ErrorCode, NodeId, PartitionId, PartitionIndex, Retry, TopicId};

use super::super::output::{Chunk, Output};
use super::{Fetcher, OutOfRange, RequestedPartition, STREAM_TIMEOUT, UNRESPONSIVE_AFTER};

use crate::error::{Corrupt, OffsetOutOfRange};
use crate::link::{Fetch, LinkEvent, LinkId, abandon};
use crate::{Error, Result, metrics};

/// Number of attempts for an unknown topic. A node may briefly not know a topic that was just
/// created.
const UNKNOWN_TOPIC_ATTEMPTS: u32 = 7;
/// A partition that has received no records for this long switches to the leader named by the
/// current metadata.
const IDLE_LEADER_RECHECK: Duration = Duration::from_secs(5);

impl Fetcher {
    pub(super) fn on_event(
        &mut self,
        event: LinkEvent<v1::FetchResponse>,
        output: &Arc<Output>,
    ) -> Result<()> {
        match event {
            LinkEvent::Response { link, address, response } => {
                self.on_response(link, &address, response, output)
            }
            LinkEvent::Expiring { .. } => Ok(()),
            LinkEvent::Down { error, .. } if error.is_denied() => Err(error),
            LinkEvent::Down { link, error, .. } => {
                self.on_down(link, &error);
                Ok(())
            }
        }
    }

    fn on_response(
        &mut self,
        link: LinkId,
        address: &Arc<str>,
        response: v1::FetchResponse,
        output: &Arc<Output>,
    ) -> Result<()> {
        let Some(node) = self.nodes.get_mut(&link.node) else { return Ok(()) };
        if node.link.id() != Some(link) {
            return Ok(());
        }
        let Some((_, asked)) = node.unanswered.remove(&response.request_id) else { return Ok(()) };

        node.link.succeeded();
        for asked in &asked {
            if let Some(partition) = self.current(*asked) {
                partition.is_in_flight = false;
            }
        }

        if let Some(error) = response.error {
            let error = Error::from_proto(error, address);
            for asked in asked {
                self.classify_error(asked, error.clone(), output)?;
            }
            return Ok(());
        }

        let mut silent: BTreeMap<PartitionId, u64> = asked.into_iter().collect();
        for fetched in response.partitions {
            let Some(topic) = TopicId::from_slice(&fetched.topic_id) else { continue };
            let id = PartitionId::new(topic, PartitionIndex::new(fetched.partition));
            let Some(generation) = silent.remove(&id) else { continue };
            let served = self.current((id, generation)).filter(|_| fetched.error.is_none());
            match served.map(|it| it.check_history(id.index, link, fetched.previous_checksum)) {
                Some(Err(error)) => self.stop(id, error, output)?,
                Some(Ok(())) | None => {
                    self.on_fetched((id, generation), fetched, address, output)?;
                }
            }
        }

        for asked in silent {
            if let Some(partition) = self.current(asked) {
                partition.succeeded();
                partition.checked_on = Some(link);
            }
        }
        Ok(())
    }

    fn on_fetched(
        &mut self,
        asked: RequestedPartition,
        mut fetched: v1::FetchedPartition,
        address: &Arc<str>,
        output: &Arc<Output>,
    ) -> Result<()> {
        let (id, generation) = asked;
        if let Some(error) = fetched.error.take() {
            let error = Error::from_proto(error, address);
            if error.code() == Some(ErrorCode::OffsetOutOfRange) {
                return self.out_of_range(asked, &fetched, &error, output);
            }
            return self.classify_error(asked, error, output);
        }

        let now = self.begun.elapsed();
        let observer = self.observer.clone();
        let Some(partition) = self.current(asked) else { return Ok(()) };
        partition.succeeded();
        if let Some(observer) = observer {
            observer.at_end(id, generation, fetched.high_watermark);
        }

        if fetched.records.is_empty() {
            return Ok(());
        }

        let from = partition.position;
        let topic = partition.topic.clone();
        let (batches, next) = match split(fetched.records, from) {
            Ok(found) => found,
            Err(reason) => {
                let error = Error::Corrupt(Arc::new(Corrupt {
                    topic,
                    partition: id.index.get(),
                    offset: from,
                    address: address.to_string(),
                    reason,
                }));
                return self.stop(id, error, output);
            }
        };

        partition.position = next;
        let last = batches.back().map(ValidatedBatch::header);
        partition.previous_checksum = last.filter(|it| !it.has_gaps()).map(|it| it.crc);
        partition.last_records_at = now;
        let end = partition.end;
        let address = address.clone();
        output.put(Chunk { id, topic, generation, batches, from, next, end, address, room: None });
        Ok(())
    }

    /// Decides whether an error leads to a retry or stops the partition.
    fn classify_error(
        &mut self,
        asked: RequestedPartition,
        error: Error,
        output: &Output,
    ) -> Result<()> {
        let now = self.begun.elapsed();
        let client = self.client.clone();
        let view = &client.view;
        let is_fixed = self.plan.is_fixed();
        let wants_node = self.config.node.is_some();
        let Some(partition) = self.current(asked) else { return Ok(()) };

        let may_retry = !is_fixed || partition.failures < UNKNOWN_TOPIC_ATTEMPTS;
        if error.is_not_found() && may_retry {
            partition.failed(now, Duration::ZERO, error);
            partition.forget_leader();
            client.want_refresh();
            return Ok(());
        }

        match error.retry() {
            Retry::Never => {
                if error.is_not_found() {
                    view.forget_topic(&partition.topic);
                }
                return self.stop(asked.0, error, output);
            }
            // The caller requested this specific node, so do not follow the redirect.
            Retry::At(_) if wants_node => return self.stop(asked.0, error, output),
            Retry::At(leader) => {
                view.set_leader(&partition.topic, asked.0.index.get(), leader);
                partition.redirected(now, leader, error);
            }
            Retry::After(pause) => {
                partition.forget_leader();
                client.want_refresh();
                partition.failed(now, pause, error);
            }
        }
        Ok(())
    }

    fn out_of_range(
        &mut self,
        asked: RequestedPartition,
        fetched: &v1::FetchedPartition,
        error: &Error,
        output: &Output,
    ) -> Result<()> {
        let config = self.config;
        let Some(partition) = self.current(asked) else { return Ok(()) };
        let field = |name: &str, otherwise: u64| error.number(name).unwrap_or(otherwise);
        let out_of_range = OffsetOutOfRange {
            topic: partition.topic.clone(),
            partition: fetched.partition,
            offset: partition.position,
            log_start: field("log_start", fetched.log_start),
            high_watermark: field("high_watermark", fetched.high_watermark),
        };

        let is_below = out_of_range.is_below_start();
        let policy = if is_below { config.below_start } else { config.above_end };
        let goes_on_at = match policy {
            OutOfRange::Fail => {
                let error = Error::OffsetOutOfRange(Arc::new(out_of_range));
                return self.stop(asked.0, error, output);
            }
            OutOfRange::Earliest => out_of_range.log_start,
            OutOfRange::Latest => out_of_range.high_watermark,
        };

        partition.position = goes_on_at;
        partition.previous_checksum = None;
        partition.checked_on = None;
        #[cfg(feature = "sim")]
        if quipu_failpoint::is_planted("plant.client.skips-silently") {
            return Ok(());
        }

        tracing::warn!(reason = %out_of_range, goes_on_at, "skipping records");
        for (reason, events) in out_of_range.skipped(goes_on_at) {
            metrics::skipped(&self.client.service, &out_of_range.topic, reason, events);
        }
        if let Some(observer) = &self.observer {
            observer.skipped(&out_of_range);
        }
        Ok(())
    }

    /// Handles the end of a stream. Its in-flight fetches are retried.
    fn on_down(&mut self, link: LinkId, error: &Error) {
        let now = self.begun.elapsed();
        let Some(node) = self.nodes.get_mut(&link.node) else { return };
        if node.link.id() != Some(link) {
            return;
        }

        node.link.failed(now, error);
        let unanswered = std::mem::take(&mut node.unanswered);
        for asked in unanswered.into_values().flat_map(|(_, asked)| asked) {
            let Some(partition) = self.current(asked) else { continue };
            partition.is_in_flight = false;
            partition.record_failure(now, error.clone());
        }

        for partition in self.partitions.values_mut() {
            if partition.leader == Some(link.node) {
                partition.forget_leader();
            }
        }
        self.client.want_refresh();
    }

    /// Handles a metadata change. Partitions without a leader look it up again. Partitions that
    /// have received no records for a while switch to the leader that the metadata names, because
    /// an isolated node may still consider itself the leader. A request that is already in flight
    /// is awaited, and the next request goes to the new leader.
    pub(super) fn on_view(&mut self) {
        self.grow();
        let now = self.begun.elapsed();
        let view = self.client.view.load();
        for (id, partition) in &mut self.partitions {
            let known = view.topics.get(&partition.topic);
            let leader = known.and_then(|known| known.leader(id.index.get()));
            match partition.leader {
                None if leader.is_some() && leader != partition.left => {
                    partition.not_before = partition.not_before.min(now);
                }
                Some(current)
                    if leader.is_some_and(|leader| leader != current)
                        && now.saturating_sub(partition.last_records_at) >= IDLE_LEADER_RECHECK =>
                {
                    partition.leader = leader;
                }
                None | Some(_) => {}
            }
        }
    }

    /// Checks for streams whose server does not respond, because leadership may have moved or the
    /// server may hang.
    pub(super) fn check_unresponsive(&mut self, now: Duration) {
        let timeout = self.config.max_wait + UNRESPONSIVE_AFTER;
        let silent: Vec<(LinkId, Duration, Vec<RequestedPartition>)> = self
            .nodes
            .values()
            .filter_map(|node| {
                let (since, indexes) = node.unanswered.values().next()?;
                let waited = now.saturating_sub(*since);
                let link = node.link.id()?;
                (waited >= timeout).then(|| (link, waited, indexes.clone()))
            })
            .collect();

        for (link, waited, indexes) in silent {
            self.client.want_refresh();
            let is_over = waited >= self.config.max_wait + STREAM_TIMEOUT;
            if is_over || self.is_deposed(link.node, &indexes) {
                self.on_down(link, &abandon::<Fetch>(&self.client, link.node, waited));
            }
        }
    }

    fn is_deposed(&self, node: NodeId, asked: &[RequestedPartition]) -> bool {
        let leader = |id: &PartitionId| {
            self.client.view.leader(&self.partitions.get(id)?.topic, id.index.get())
        };
        self.config.node.is_none()
            && asked.iter().any(|(id, _)| leader(id).is_some_and(|leader| leader != node))
    }
}

/// Validates the batches and checks that they are contiguous starting at `from`. Returns them and
/// the offset after the last.
fn split(mut records: Bytes, from: u64) -> Result<(VecDeque<ValidatedBatch>, u64), String> {
    let mut batches = VecDeque::new();
    let mut next = from;
    while !records.is_empty() {
        let batch = ValidatedBatch::split_first(&mut records).map_err(|error| error.to_string())?;
        let base = batch.header().base_offset.get();
        let is_next = if batches.is_empty() { base <= next } else { base == next };
        let after = base + u64::from(batch.record_count());
        if !is_next || after <= next {
            return Err(format!("a batch covers offsets {base} to {after}, expected {next}"));
        }
        next = after;
        batches.push_back(batch);
    }
    Ok((batches, next))
}

#[cfg(test)]
mod tests {
    use quipu_types::record::{BatchBuilder, Record};
    use quipu_types::{LeaderEpoch, Offset, TimestampMs};

    use super::*;

    fn batch(base: u64, records: u32) -> Vec<u8> {
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        for _ in 0..records {
            builder.push(&Record::default()).unwrap();
        }
        let batch = builder.finish_plain();
        let mut bytes = batch.stamped_prefix(Offset::new(base), LeaderEpoch::new(1)).to_vec();
        bytes.extend_from_slice(&batch.bytes()[16..]);
        bytes
    }

    #[test]
    fn batches_must_follow_each_other_without_a_gap() {
        let joined = |parts: &[(u64, u32)]| -> Bytes {
            parts.iter().flat_map(|(base, records)| batch(*base, *records)).collect()
        };
        let (batches, next) = split(joined(&[(10, 5), (15, 1)]), 12).unwrap();
        assert_eq!((batches.len(), next), (2, 16));
        for (parts, from) in [(&[(13, 5)][..], 12), (&[(10, 2)], 12), (&[(10, 5), (16, 1)], 12)] {
            let refused = split(joined(parts), from).unwrap_err();
            assert!(refused.contains("expected"), "{refused}");
        }
    }

    #[test]
    fn a_flipped_bit_is_noticed() {
        let mut bytes = batch(0, 3);
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        assert!(split(bytes.into(), 0).unwrap_err().contains("checksum"));
    }
}
