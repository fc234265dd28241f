//! The history of one topic, reader or node, and the readings that it is made from.

use quipu_types::limits::BEHIND_AFTER_MS;
use quipu_types::{NodeId, QueueId, TopicId};
use serde::{Deserialize, Serialize};

use super::timeline::Timeline;

/// What happened between two readings that are further apart than this is unknown.
const GAP_MS_MAX: u64 = 60_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum Subject {
    Topic(TopicId),
    BytesIn,
    BytesOut,
    /// One for each topic of a group, because a caller may see only some of them.
    Group(String, TopicId),
    Queue(String, TopicId, QueueId),
    Node(NodeId),
}

/// The state of a subject, or of the part of it that one node leads.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Reading {
    /// The number of partitions that it covers, or of nodes for the traffic.
    pub(super) parts: usize,
    pub(super) counter: Counter,
    /// The unread records of a group, or the unsettled records of a queue.
    pub(super) waiting: Option<u64>,
    /// For how long the oldest record has waited for a consumer.
    pub(super) age_ms: u64,
}

/// How much has been written or read until a time.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct Counter {
    pub(super) at_ms: i64,
    pub(super) total: u64,
    /// Changes when `total` becomes the sum of other terms, so that the jump is not taken for a rate.
    pub(super) basis: u64,
}

impl Reading {
    pub(super) fn include(&mut self, part: Self) {
        self.parts += part.parts;
        self.counter.at_ms = self.counter.at_ms.max(part.counter.at_ms);
        self.counter.total = self.counter.total.saturating_add(part.counter.total);
        self.counter.basis = self.counter.basis.wrapping_add(part.counter.basis);
        self.waiting = part.waiting.map(|it| it.saturating_add(self.waiting.unwrap_or(0)));
        self.age_ms = self.age_ms.max(part.age_ms);
    }
}

impl Counter {
    const fn continues(self, earlier: Self) -> bool {
        self.basis == earlier.basis
            && self.total >= earlier.total
            && self.at_ms.abs_diff(earlier.at_ms) <= GAP_MS_MAX
    }
}

/// Since when a reader has been behind, or a node down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Since {
    pub at_ms: i64,
    /// Whether this node saw it begin. If not, it may have begun earlier.
    pub is_exact: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Track {
    /// The step in which the subject was first reported.
    pub(super) first_step: u32,
    pub(super) rate: Timeline,
    pub(super) waiting: Option<Box<Timeline>>,
    pub(super) since: Option<Since>,
    judged_at_ms: i64,
    last_step: u32,
    last: Counter,
    step_start: Counter,
}

impl Track {
    pub(super) fn new(first_step: u32) -> Self {
        Self { first_step, ..Self::default() }
    }

    /// Whether a track from another node has the invariants that the other methods rely on.
    pub(super) fn is_valid(&self) -> bool {
        self.step_start.total <= self.last.total
            && self.rate.is_valid()
            && self.waiting.as_deref().is_none_or(Timeline::is_valid)
    }

    /// Adds a complete reading. A step without one is a gap.
    pub(super) fn observe(&mut self, step: u32, reading: Reading) {
        self.count(step, reading.counter);
        if let Some(waiting) = reading.waiting {
            self.waiting.get_or_insert_default().record(step, waiting as f32);
            let is_behind = waiting > 0 && reading.age_ms >= BEHIND_AFTER_MS;
            self.judge(reading.counter.at_ms, is_behind, reading.age_ms);
        }
    }

    fn count(&mut self, step: u32, counter: Counter) {
        if !counter.continues(self.last) {
            self.step_start = counter;
        } else if step != self.last_step {
            self.step_start = self.last;
        }
        self.last = counter;
        self.last_step = step;

        let elapsed_ms = counter.at_ms.saturating_sub(self.step_start.at_ms);
        if elapsed_ms > 0 {
            let increase = counter.total - self.step_start.total;
            self.rate.record(step, increase as f32 * 1e3 / elapsed_ms as f32);
        }
    }

    /// Notes whether the subject is behind or down. Trouble continues across a gap only if a record
    /// has waited throughout, which `age_ms` shows.
    pub(super) fn judge(&mut self, at_ms: i64, is_in_trouble: bool, age_ms: u64) {
        let gap_ms = at_ms.abs_diff(self.judged_at_ms);
        self.judged_at_ms = at_ms;

        if !is_in_trouble {
            self.since = None;
        } else if self.since.is_none() || gap_ms > GAP_MS_MAX.max(age_ms) {
            self.since = Some(Since { at_ms, is_exact: gap_ms <= GAP_MS_MAX });
        }
    }
}
