//! Per-partition state of the fetcher: the position and the retry state.

use std::fmt::Display;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use quipu_types::{Effect, ErrorCode, NodeId, PartitionIndex};

use super::super::plan::PlannedPartition;
use crate::backoff::IMMEDIATE_REDIRECTS_MAX;
use crate::error::TimeoutError;
use crate::link::LinkId;
use crate::{Error, Result, backoff};

#[derive(Debug)]
pub(super) struct Partition {
    pub(super) topic: Arc<str>,
    /// Whether the topic is a store. It is set before each request.
    pub(super) is_in_store: bool,
    /// The partition's generation in the plan.
    pub(super) generation: u64,
    /// The partition failed permanently and is not fetched again in this generation.
    pub(super) is_parked: bool,
    /// The next offset to fetch.
    pub(super) position: u64,
    /// The checksum of the batch that contains the offset before `position`, if it is known.
    pub(super) previous_checksum: Option<u32>,
    /// The stream on which `previous_checksum` was last compared with the node's log. Once per
    /// stream is enough: the log is replaced only while the node is stopped, which ends the stream.
    pub(super) checked_on: Option<LinkId>,
    pub(super) end: Option<u64>,
    /// Whether `position` and `end` have been resolved.
    pub(super) has_bounds: bool,
    /// Whether the partition is part of an in-flight request.
    pub(super) is_in_flight: bool,
    /// Whether a request for the partition has had a response.
    pub(super) has_response: bool,
    /// The current leader. It is kept until it fails or stops returning records, because metadata
    /// that arrives in the meantime may be stale.
    pub(super) leader: Option<NodeId>,
    /// The leader at the last failure. Metadata that names the same node does not trigger an early
    /// retry.
    pub(super) failed_leader: Option<NodeId>,
    /// The follower to which the leader has redirected this partition. It is kept until it fails.
    pub(super) read_replica: Option<NodeId>,
    /// When records were last received.
    pub(super) last_records_at: Duration,
    pub(super) not_before: Duration,
    /// Attempts that failed since the last success.
    pub(super) failures: u32,
    failing_since: Option<Duration>,
    last_failure_at: Duration,
    last_error: Option<Error>,
    /// From the first to the last of the responses that only reported a load from the archive.
    loading: Option<Range<Duration>>,
}

/// How long reading has made no progress, and why.
pub(super) struct Stall<'a> {
    pub(super) duration: Duration,
    pub(super) cause: &'a dyn Display,
}

impl Partition {
    pub(super) fn new(planned: PlannedPartition) -> Self {
        Self {
            topic: planned.topic,
            is_in_store: false,
            generation: planned.generation,
            is_parked: false,
            position: planned.bounds.map_or(0, |bounds| bounds.start),
            previous_checksum: None,
            checked_on: None,
            end: planned.bounds.and_then(|bounds| bounds.end),
            has_bounds: planned.bounds.is_some(),
            is_in_flight: false,
            has_response: false,
            leader: None,
            failed_leader: None,
            read_replica: None,
            last_records_at: Duration::ZERO,
            not_before: Duration::ZERO,
            failures: 0,
            failing_since: None,
            last_failure_at: Duration::ZERO,
            last_error: None,
            loading: None,
        }
    }

    /// Whether an attempt to fetch has finished, successfully or not.
    pub(super) fn was_tried(&self) -> bool {
        self.has_response || self.failures > 0
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_parked || self.end.is_some_and(|end| self.position >= end)
    }

    /// Checks that a node has the log that was read so far. `stored` is the node's checksum of the
    /// batch before the position.
    pub(super) fn check_history(
        &mut self,
        index: PartitionIndex,
        link: LinkId,
        stored: Option<u32>,
    ) -> Result<()> {
        if self.previous_checksum.zip(stored).is_some_and(|(read, stored)| read != stored) {
            let text = format!(
                "{}/{index} has other events before offset {} than this reader saw: the cluster \
                 was restored to an earlier state; start again from a position that the restored \
                 state had",
                self.topic, self.position
            );
            return Err(Error::local(ErrorCode::LogReplaced, text));
        }

        self.previous_checksum = self.previous_checksum.or(stored);
        self.checked_on = Some(link);
        Ok(())
    }

    /// Forgets the leader after a failure. The next attempt looks it up in the cached metadata.
    pub(super) fn forget_leader(&mut self) {
        if let Some(leader) = self.leader.take() {
            self.failed_leader = Some(leader);
        }
    }

    pub(super) fn record_success(&mut self) {
        self.failed_leader = None;
        self.failures = 0;
        self.not_before = Duration::ZERO;
        self.failing_since = None;
        self.last_error = None;
        self.loading = None;
    }

    /// Records that the node waits for the archive. The load may fail, so this ends no outage.
    pub(super) fn record_loading(&mut self, now: Duration) {
        self.loading.get_or_insert(now..now).end = now;
    }

    /// Records a failure and backs off for at least the delay that the server requested.
    pub(super) fn back_off(&mut self, now: Duration, at_least: Duration, error: Error) {
        self.record_failure(now, error);
        self.not_before = now + backoff::pause(self.failures, at_least);
    }

    /// Records a redirect to `leader`. The first redirects are followed immediately.
    pub(super) fn record_redirect(&mut self, now: Duration, leader: NodeId, error: Error) {
        if self.failures < IMMEDIATE_REDIRECTS_MAX {
            self.record_failure(now, error);
        } else {
            self.back_off(now, Duration::ZERO, error);
        }
        self.leader = Some(leader);
    }

    /// Records a failure that was not caused by the partition itself, without backing off.
    pub(super) fn record_failure(&mut self, now: Duration, error: Error) {
        self.failures += 1;
        self.failing_since.get_or_insert(now);
        self.last_failure_at = now;
        self.last_error = Some(error);
    }

    /// How long fetching has been failing or loading, and why. `None` if the last attempt succeeded
    /// or the partition is no longer read. The time after the last response does not count, because
    /// the next attempt may be a long poll, or may wait for the application.
    pub(super) fn stall(&self) -> Option<Stall<'_>> {
        if self.is_done() {
            return None;
        }

        let Some(loading) = &self.loading else {
            let duration = self.last_failure_at.saturating_sub(self.failing_since?);
            return Some(Stall { duration, cause: self.last_error.as_ref()? });
        };

        let since = self.failing_since.map_or(loading.start, |at| at.min(loading.start));
        let until = self.last_failure_at.max(loading.end);
        let cause: &dyn Display = match &self.last_error {
            Some(error) => error,
            None => &"the node is loading the records from the archive",
        };
        Some(Stall { duration: until.saturating_sub(since), cause })
    }

    /// Fails once the partition has been unreadable for `timeout`.
    pub(super) fn check_deadline(
        &self,
        now: Duration,
        timeout: Duration,
        action: impl FnOnce() -> String,
    ) -> Result<()> {
        let Some(since) = self.failing_since else { return Ok(()) };
        let waited = now.saturating_sub(since);
        if waited < timeout {
            return Ok(());
        }

        Err(Error::timeout(TimeoutError {
            action: action(),
            waited,
            attempts: self.failures,
            effect: Effect::None,
            last: self.last_error.clone(),
        }))
    }
}
