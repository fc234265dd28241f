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

/// How many attempts a fetch gets while its node reports the topic as unknown. A node may briefly
/// not know a topic that was just created.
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
            LinkEvent::Down { link, error, .. }
                if error.is_denied() && !self.is_read_replica(link.node) =>
            {
                Err(error)
            }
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
        let Some(request) = node.in_flight.remove(&response.request_id) else { return Ok(()) };

        node.link.record_success();
        let bytes = response.partitions.iter().map(|fetched| fetched.records.len()).sum();
        node.record_rate(bytes, self.started_at.elapsed().saturating_sub(request.sent_at));
        for requested in &request.partitions {
            if let Some(partition) = self.current_partition(*requested) {
                partition.is_in_flight = false;
                partition.has_response = true;
            }
        }

        if let Some(error) = response.error {
            let error = Error::from_proto(error, address);
            for requested in request.partitions {
                self.handle_error(requested, error.clone(), output)?;
            }
            return Ok(());
        }

        let mut omitted: BTreeMap<PartitionId, RequestedPartition> =
            request.partitions.into_iter().map(|requested| (requested.id, requested)).collect();
        for fetched in response.partitions {
            let Some(topic) = TopicId::from_slice(&fetched.topic_id) else { continue };
            let id = PartitionId::new(topic, PartitionIndex::new(fetched.partition));
            let Some(requested) = omitted.remove(&id) else { continue };

            let may_lack_checksum = fetched.is_loading && fetched.previous_checksum.is_none();
            let history_check = match self.current_partition(requested) {
                Some(partition) if fetched.error.is_none() && !may_lack_checksum => {
                    partition.check_history(id.index, link, fetched.previous_checksum)
                }
                _ => Ok(()),
            };
            match history_check {
                Ok(()) => self.on_fetched(requested, fetched, address, output)?,
                Err(error) => self.stop_partition(id, error, output)?,
            }
        }

        // A partition that the response omits has no new records and no error.
        for requested in omitted.into_values() {
            if let Some(partition) = self.current_partition(requested) {
                partition.record_success();
                partition.checked_on = Some(link);
            }
        }
        Ok(())
    }

    fn on_fetched(
        &mut self,
        requested: RequestedPartition,
        mut fetched: v1::FetchedPartition,
        address: &Arc<str>,
        output: &Arc<Output>,
    ) -> Result<()> {
        let RequestedPartition { id, generation } = requested;
        if let Some(error) = fetched.error.take() {
            let error = Error::from_proto(error, address);
            if error.code() == Some(ErrorCode::OffsetOutOfRange) {
                return self.handle_out_of_range(requested, &fetched, &error, output);
            }
            return self.handle_error(requested, error, output);
        }

        let now = self.started_at.elapsed();
        let observer = self.observer.clone();
        let Some(partition) = self.current_partition(requested) else { return Ok(()) };
        if fetched.is_loading && fetched.records.is_empty() {
            partition.record_loading(now);
        } else {
            partition.record_success();
        }
        if let Some(observer) = observer {
            let gaps = v1::OffsetGap::parse_list(&fetched.gaps);
            observer.on_high_watermark(id, generation, fetched.high_watermark, gaps);
        }

        if let Some(follower) = fetched.read_replica {
            partition.read_replica = Some(NodeId::new(follower));
            // The first round waits for the follower's records.
            partition.has_response = false;
        }
        if fetched.records.is_empty() {
            return Ok(());
        }

        let from = partition.position;
        let topic = partition.topic.clone();
        let (batches, next) = match split_batches(fetched.records, from) {
            Ok(found) => found,
            Err(reason) => {
                let error = Error::Corrupt(Arc::new(Corrupt {
                    topic,
                    partition: id.index.get(),
                    offset: from,
                    address: address.to_string(),
                    reason,
                }));
                return self.stop_partition(id, error, output);
            }
        };

        partition.position = next;
        let last_header = batches.back().map(ValidatedBatch::header);
        partition.previous_checksum = last_header.filter(|it| !it.has_gaps()).map(|it| it.crc);
        partition.last_records_at = now;
        let end = partition.end;
        let address = address.clone();
        output.put(Chunk {
            id,
            topic,
            is_in_store: partition.is_in_store,
            generation,
            batches,
            from,
            next,
            end,
            address,
            fetched_at: self.started_at + now,
            reservation: None,
        });
        Ok(())
    }

    /// Decides whether an error leads to a retry or stops the partition.
    fn handle_error(
        &mut self,
        requested: RequestedPartition,
        error: Error,
        output: &Output,
    ) -> Result<()> {
        // A follower may lag, so only the leader's errors count.
        if self.return_to_leader(requested) {
            return Ok(());
        }

        let is_archive_outage = error.code() == Some(ErrorCode::ArchiveUnavailable);
        let now = self.started_at.elapsed();
        let client = self.client.clone();
        let view = &client.view;
        let is_fixed = self.plan.is_fixed();
        let is_pinned_to_node = self.config.node.is_some();
        let Some(partition) = self.current_partition(requested) else { return Ok(()) };

        let may_retry = !is_fixed || partition.failures < UNKNOWN_TOPIC_ATTEMPTS;
        if error.is_not_found() && may_retry {
            partition.back_off(now, Duration::ZERO, error);
            partition.forget_leader();
            client.want_refresh();
            return Ok(());
        }

        match error.retry() {
            Retry::Never => {
                if error.is_not_found() {
                    view.forget_topic(&partition.topic);
                }
                return self.stop_partition(requested.id, error, output);
            }
            // The caller requested this specific node, so do not follow the redirect.
            Retry::At(_) if is_pinned_to_node => {
                return self.stop_partition(requested.id, error, output);
            }
            Retry::At(leader) => {
                view.set_leader(&partition.topic, requested.id.index.get(), leader);
                partition.record_redirect(now, leader, error);
            }
            Retry::After(_) if client.is_final(&error) => {
                return self.stop_partition(requested.id, error, output);
            }
            // The leader is right, so the metadata needs no refresh.
            Retry::After(pause) if is_archive_outage => {
                partition.back_off(now, pause, error);
            }
            Retry::After(pause) => {
                partition.forget_leader();
                client.want_refresh();
                partition.back_off(now, pause, error);
            }
        }
        Ok(())
    }

    fn handle_out_of_range(
        &mut self,
        requested: RequestedPartition,
        fetched: &v1::FetchedPartition,
        error: &Error,
        output: &Output,
    ) -> Result<()> {
        let config = self.config;
        let Some(partition) = self.current_partition(requested) else { return Ok(()) };
        let field = |name: &str, otherwise: u64| error.number(name).unwrap_or(otherwise);
        let out_of_range = OffsetOutOfRange {
            topic: partition.topic.clone(),
            partition: fetched.partition,
            offset: partition.position,
            log_start: field("log_start", fetched.log_start),
            high_watermark: field("high_watermark", fetched.high_watermark),
            gaps: v1::OffsetGap::parse_list(&fetched.gaps),
        };

        let is_below = out_of_range.is_below_start();
        let is_only_gap = is_below && out_of_range.removed_events() == 0;
        let policy = if is_below { config.below_start } else { config.above_end };
        let goes_on_at = match policy {
            _ if is_only_gap => out_of_range.log_start,
            OutOfRange::Fail => {
                let error = Error::OffsetOutOfRange(Arc::new(out_of_range));
                return self.stop_partition(requested.id, error, output);
            }
            OutOfRange::Earliest => out_of_range.log_start,
            OutOfRange::Latest => out_of_range.high_watermark,
        };

        partition.position = goes_on_at;
        partition.previous_checksum = None;
        partition.checked_on = None;
        if is_only_gap {
            return Ok(());
        }
        // A deliberate defect, which the simulator must detect.
        #[cfg(feature = "sim")]
        if quipu_failpoint::is_planted("plant.client.skips-silently") {
            return Ok(());
        }

        tracing::warn!(reason = %out_of_range, goes_on_at, "skipping records");
        for (reason, events) in out_of_range.skipped(goes_on_at) {
            metrics::skipped(&self.client.service, &out_of_range.topic, reason, events);
        }
        if let Some(observer) = &self.observer {
            observer.on_out_of_range(&out_of_range);
        }
        Ok(())
    }

    /// Handles the end of a stream. Its in-flight fetches are retried.
    fn on_down(&mut self, link: LinkId, error: &Error) {
        let now = self.started_at.elapsed();
        let Some(node) = self.nodes.get_mut(&link.node) else { return };
        if node.link.id() != Some(link) {
            return;
        }

        node.link.close_and_back_off(now, error);
        let in_flight = std::mem::take(&mut node.in_flight);
        for requested in in_flight.into_values().flat_map(|request| request.partitions) {
            let Some(partition) = self.current_partition(requested) else { continue };
            partition.is_in_flight = false;
            partition.record_failure(now, error.clone());
        }

        self.leave_read_replica(link.node);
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
    pub(super) fn on_metadata_change(&mut self) {
        self.plan_new_partitions();
        let now = self.started_at.elapsed();
        let view = self.client.view.load();
        for (id, partition) in &mut self.partitions {
            let Some(topic) = view.topics.get(&partition.topic) else { continue };
            let Some(leader) = topic.leader(id.index.get()) else { continue };

            let is_idle = now.saturating_sub(partition.last_records_at) >= IDLE_LEADER_RECHECK;
            if partition.leader.is_none() && partition.failed_leader != Some(leader) {
                partition.not_before = partition.not_before.min(now);
            } else if partition.leader.is_some() && is_idle {
                partition.leader = Some(leader);
            }
        }
    }

    /// Checks for streams whose server does not respond, because leadership may have moved or the
    /// server may hang.
    pub(super) fn abandon_unresponsive(&mut self, now: Duration) {
        let mut abandoned_links = Vec::new();
        for node in self.nodes.values() {
            let Some(link) = node.link.id() else { continue };
            let Some(oldest) = node.in_flight.values().next() else { continue };
            // A response that is still arriving is not late.
            let waited = now.saturating_sub(oldest.sent_at).min(node.link.silent_for());
            if waited < self.config.max_wait + UNRESPONSIVE_AFTER {
                continue;
            }

            self.client.want_refresh();
            let has_timed_out = waited >= self.config.max_wait + STREAM_TIMEOUT;
            if has_timed_out || self.is_deposed(link.node, &oldest.partitions) {
                abandoned_links.push((link, waited));
            }
        }

        for (link, waited) in abandoned_links {
            let error = abandon::<Fetch>(&self.client, link.node, waited);
            self.on_down(link, &error);
        }
    }

    /// Whether, according to the current metadata, another node leads one of these partitions. That
    /// does not matter if the caller has chosen the node. It is true of a follower, so an
    /// unresponsive follower is abandoned early.
    fn is_deposed(&self, node: NodeId, partitions: &[RequestedPartition]) -> bool {
        if self.config.node.is_some() {
            return false;
        }
        partitions.iter().any(|RequestedPartition { id, .. }| {
            let Some(partition) = self.partitions.get(id) else { return false };
            let leader = self.client.view.leader(&partition.topic, id.index.get());
            leader.is_some_and(|leader| leader != node)
        })
    }
}

/// Validates the batches and checks that they are contiguous starting at `from`. Returns them and
/// the offset after the last.
fn split_batches(mut records: Bytes, from: u64) -> Result<(VecDeque<ValidatedBatch>, u64), String> {
    let mut batches = VecDeque::new();
    let mut next = from;
    while !records.is_empty() {
        let batch = ValidatedBatch::split_first(&mut records).map_err(|error| error.to_string())?;
        let base = batch.header().base_offset.get();
        let is_next = if batches.is_empty() { base <= next } else { base == next };
        let batch_end = base + u64::from(batch.record_count());
        if !is_next || batch_end <= next {
            return Err(format!("a batch covers offsets {base} to {batch_end}, expected {next}"));
        }
        next = batch_end;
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
        let (batches, next) = split_batches(joined(&[(10, 5), (15, 1)]), 12).unwrap();
        assert_eq!((batches.len(), next), (2, 16));
        for (parts, from) in [(&[(13, 5)][..], 12), (&[(10, 2)], 12), (&[(10, 5), (16, 1)], 12)] {
            let refused = split_batches(joined(parts), from).unwrap_err();
            assert!(refused.contains("expected"), "{refused}");
        }
    }

    #[test]
    fn a_flipped_bit_is_noticed() {
        let mut bytes = batch(0, 3);
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        assert!(split_batches(bytes.into(), 0).unwrap_err().contains("checksum"));
    }
}
