//! The queues of one partition, and the bounds that they share.

use std::collections::BTreeMap;
use std::ops::Range;

use quipu_types::limits::{QUEUE_CALL_ITEMS_MAX, TOPIC_QUEUES_MAX};
use quipu_types::queue::QueueId;
use quipu_types::{Offset, OffsetGaps, Progress, TimestampMs};
use serde::{Deserialize, Serialize};

use crate::bounds::Bounds;
use crate::command::{self, Admit, Command, Recount, Renewal, Reply, Target, Undecodable};
use crate::entry::ENTRY_BYTES_MAX;
use crate::marker::{Applied, Payload};
use crate::position::{REPLAYS_KEPT, widen};
use crate::queue::{Queue, UNHANDLED_KEPT};

/// The size of the largest encoded number.
const VARINT_BYTES_MAX: usize = 10;
/// How many numbers the partition and each queue encode, apart from entries and parked keys.
const PARTITION_NUMBERS: usize = 10;
const QUEUE_NUMBERS: usize = 33 + 2 * REPLAYS_KEPT + UNHANDLED_KEPT;
const ENTRIES_MAX: usize = Bounds::DEFAULT.entries
    + Bounds::DEFAULT.operators
    + TOPIC_QUEUES_MAX * Bounds::DEFAULT.reserved;
/// An upper bound on the length of [`Queues::encode`].
pub const STATE_BYTES_MAX: usize = (PARTITION_NUMBERS + TOPIC_QUEUES_MAX * QUEUE_NUMBERS)
    * VARINT_BYTES_MAX
    + ENTRIES_MAX * ENTRY_BYTES_MAX;

/// Each offset of the log pays for this many postponements. A marker costs more than its own offset
/// pays, so receivers alone cannot make the log grow without limit.
const POSTPONEMENTS_PER_OFFSET: u64 = 8;
const _: () = assert!(Bounds::DEFAULT.postponed_min as u64 > POSTPONEMENTS_PER_OFFSET);

/// The replicated state of all queues in one partition. The order of fields is persisted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Queues {
    counter: u64,
    /// The highest fence of any queue, including deleted ones.
    pub(crate) fence: TimestampMs,
    /// The offsets from the first marker to the last.
    pub(crate) markers: Range<Offset>,
    /// The cancellations below this offset have been appended again, if they are still needed.
    pub(crate) renewed_to: Offset,
    /// How many cancellations renewals have appended from `renewed_to` on.
    pub(crate) renewed_count: u64,
    /// Whether a queue has ever passed over a delay.
    has_had_delays: bool,
    /// The postponements that were used, or expired with their offsets.
    spent_credit: u64,
    /// The end of the log at the last restore or deletion of a queue. Each new queue inherits it,
    /// because it may replace a deleted one.
    uncounted_end: Offset,
    pub(crate) by_id: BTreeMap<QueueId, Queue>,
    #[serde(skip)]
    pub(crate) bounds: Bounds,
}

impl Queues {
    /// Applies a command. `log` is the current range of the partition's log. If the result has a
    /// marker, the caller must append it at the high watermark.
    pub fn apply(&mut self, command: &Command, log: Progress) -> Applied {
        let applied =
            self.apply_to_known(command, log).unwrap_or_else(|| Reply::UnknownQueue.into());
        if applied.marker.is_some() {
            widen(&mut self.markers, log.high_watermark());
        }

        debug_assert!(applied.marker.is_none() || command.may_append());
        debug_assert!(self.is_within_bounds(), "the state fits into STATE_BYTES_MAX");
        applied
    }

    /// Returns `None` if the command names a queue that does not exist.
    fn apply_to_known(&mut self, command: &Command, log: Progress) -> Option<Applied> {
        Some(match *command {
            Command::Sync { counter, ref queues } => self.sync(counter, queues, log).into(),
            Command::Admit(ref admit) => self.admit(admit, log)?.into(),
            Command::Receive { queue, now, rules, records_max, bytes_max } => {
                let queue = self.by_id.get_mut(&queue)?;
                Reply::Received(queue.receive(now, rules, records_max, bytes_max)).into()
            }
            Command::Settle { queue, now, rules, ref settlements } => {
                let queue = self.by_id.get_mut(&queue)?;
                let mut outcomes = Vec::with_capacity(settlements.len());
                for settlement in settlements {
                    outcomes.push(queue.settle(*settlement, now, rules));
                }
                Reply::Settled(outcomes).into()
            }
            Command::Cancel { now, ref targets } => self.cancel(now, targets),
            Command::Revise(ref revise) => {
                let capacity = self.unreserved_max().saturating_sub(self.unreserved_count());
                self.by_id.get_mut(&revise.queue)?.revise(revise, capacity, log)
            }
            Command::Postpone { queue, now } => self.postpone(queue, now, log)?,
            Command::Reset { queue, epoch, now, to } => {
                self.by_id.get_mut(&queue)?.reset(epoch, now, to, log).into()
            }
            Command::Purge { queue, epoch, end, due_by } => {
                self.by_id.get_mut(&queue)?.purge(epoch, end, due_by, log).into()
            }
            Command::Recount(ref recount) => self.recount(recount).into(),
            Command::Renew(ref renewal) => self.renew(renewal, log),
        })
    }

    fn sync(&mut self, counter: u64, queues: &[(QueueId, Offset)], log: Progress) -> Reply {
        if counter != self.counter {
            return Reply::Stale;
        }
        if queues.len() > TOPIC_QUEUES_MAX {
            return Reply::Full;
        }

        self.counter = counter.wrapping_add(1);
        let count_before = self.by_id.len();
        self.by_id.retain(|id, _| queues.iter().any(|(listed, _)| listed == id));
        if self.by_id.len() < count_before {
            self.uncounted_end = log.high_watermark();
        }

        let uncounted_end = self.uncounted_end;
        for &(id, start) in queues {
            let start = start.clamp(log.log_start(), log.high_watermark());
            self.by_id.entry(id).or_insert_with(|| Queue::starting_at(id, start, uncounted_end));
        }
        Reply::Done
    }

    fn admit(&mut self, admit: &Admit, log: Progress) -> Option<Reply> {
        // The proposer has respected the limit of the shard and the queue's share. Only the limit
        // of the partition applies here.
        let capacity = self.free_count().max(self.unused_reserve(self.get(admit.queue)?));
        let queue = self.by_id.get_mut(&admit.queue)?;
        let reply = queue.admit(admit, capacity, log);
        if reply == Reply::Done {
            queue.position.raise_fence(admit.now, self.markers.end);
            self.fence = self.fence.max(queue.position.fence);
            self.has_had_delays |= admit.passed.is_some();
        }
        Some(reply)
    }

    fn cancel(&self, now: TimestampMs, targets: &[(TimestampMs, Target)]) -> Applied {
        if !(1..=QUEUE_CALL_ITEMS_MAX).contains(&targets.len()) {
            return Reply::Stale.into();
        }
        if targets.iter().any(|(due, _)| *due <= self.fence.max(now)) {
            return Reply::TooLate.into();
        }
        Applied::marked(Reply::Done, now, &Payload::Cancelled(targets.to_vec()))
    }

    fn recount(&mut self, recount: &Recount) -> Reply {
        for counted in &recount.queues {
            if let Some(queue) = self.by_id.get_mut(&counted.queue) {
                queue.recount(counted);
            }
        }
        Reply::Done
    }

    fn renew(&mut self, renewal: &Renewal, log: Progress) -> Applied {
        let Renewal { now, offsets, replaced, targets, .. } = renewal;
        let is_next = !offsets.is_empty() && self.unrenewed(offsets.clone()) == *offsets;
        if !is_next || targets.len() > QUEUE_CALL_ITEMS_MAX {
            return Reply::Stale.into();
        }

        self.renewed_to = offsets.end;
        self.renewed_count =
            self.renewed_count.saturating_sub(*replaced).saturating_add(targets.len() as u64);
        if targets.is_empty() {
            return Reply::Done.into();
        }

        // Unlike other cancellations, these can be due before a fence.
        for queue in self.by_id.values_mut() {
            queue.position.markers_end = log.high_watermark().plus(1);
        }
        Applied::marked(Reply::Done, *now, &Payload::Renewed(targets.clone()))
    }

    /// The command that frees the entries of a queue's long pauses, if entries are scarce.
    #[must_use]
    pub fn postponement(
        &self,
        id: QueueId,
        now: TimestampMs,
        log: Progress,
        shard_capacity: usize,
    ) -> Option<Command> {
        if shard_capacity > 0 && self.entry_count() <= self.bounds.crowded {
            return None;
        }
        self.postponable(self.get(id)?, now, log).nth(self.bounds.postponed_min - 1)?;
        Some(Command::Postpone { queue: id, now })
    }

    fn postponable(
        &self,
        queue: &Queue,
        now: TimestampMs,
        log: Progress,
    ) -> impl Iterator<Item = Offset> {
        let credit = self.credit(log);
        let affordable =
            usize::try_from(credit.end.saturating_sub(credit.start)).unwrap_or(usize::MAX);
        // The due cursor may have passed any time up to the fence.
        let start = now.max(queue.position.fence);
        let after = TimestampMs::new(start.get().saturating_add(self.bounds.long_pause_ms));
        let paused = queue.entries.paused_beyond(after);
        let cursor = queue.cursor();
        paused.filter(move |offset| *offset < cursor).take(affordable.min(QUEUE_CALL_ITEMS_MAX))
    }

    /// The numbers of the postponements that the log pays for, and that are unused.
    fn credit(&self, log: Progress) -> Range<u64> {
        let paid_below = |offset: Offset| offset.get().saturating_mul(POSTPONEMENTS_PER_OFFSET);
        self.spent_credit.max(paid_below(log.log_start()))..paid_below(log.high_watermark())
    }

    fn postpone(&mut self, id: QueueId, now: TimestampMs, log: Progress) -> Option<Applied> {
        let offsets: Vec<_> = self.postponable(self.get(id)?, now, log).collect();
        if offsets.len() < self.bounds.postponed_min {
            return Some(Reply::Stale.into());
        }

        self.spent_credit = self.credit(log).start + offsets.len() as u64;
        let payload = self.by_id.get_mut(&id)?.postpone(&offsets, log);
        Some(Applied::marked(Reply::Done, now, &payload))
    }

    /// The lowest [`Queue::floor`], and the queue that has it.
    #[must_use]
    pub fn floor(&self) -> Option<(Offset, QueueId)> {
        self.by_id.iter().map(|(id, queue)| (queue.floor(), *id)).min()
    }

    /// The offset from which the partition must be indexed, if it needs an index.
    #[must_use]
    pub fn index_from(&self, log_start: Offset) -> Option<Offset> {
        let first_marker = (!self.markers.is_empty()).then_some(self.markers.start);
        if first_marker.is_none() && !self.has_had_delays && self.delayed_from().is_none() {
            return None;
        }
        let start = self.by_id.values().map(Queue::floor).chain(first_marker).min()?;
        Some(start.max(log_start))
    }

    /// The rows from below this offset may be deleted. Those of trimmed delays stay until a census
    /// has counted them.
    #[must_use]
    pub fn prune_below(&self, log_start: Offset) -> Offset {
        self.delayed_from().map_or(log_start, |from| from.min(log_start))
    }

    pub(crate) fn delayed_from(&self) -> Option<Offset> {
        self.by_id.values().filter_map(|queue| queue.position.delays).map(|it| it.from).min()
    }

    /// Removes the records below a new log start, and counts the unsettled ones as lost.
    pub fn trim(&mut self, log_start: Offset, gaps: &OffsetGaps) {
        for queue in self.by_id.values_mut() {
            queue.trim(log_start, gaps);
            if self.renewed_count > 0 {
                // A job from before the renewal may find neither the old marker nor the new one.
                queue.raise_version();
            }
        }
    }

    /// Replaces the id of each queue. `new_id` must not return an id twice.
    pub fn rename(&mut self, new_id: impl Fn(QueueId) -> QueueId) {
        let queues = std::mem::take(&mut self.by_id).into_iter();
        self.by_id = queues.map(|(id, queue)| (new_id(id), queue)).collect();
    }

    /// Records that this state is from a backup, after which any record may have been delivered.
    pub fn mark_restored(&mut self, log: Progress) {
        if *self == Self::default() {
            // A partition that never had a queue stores no state.
            return;
        }
        self.uncounted_end = log.high_watermark();
        for queue in self.by_id.values_mut() {
            queue.uncounted_end = log.high_watermark();
        }
    }

    /// The value that the next [`Command::Sync`] must name.
    #[must_use]
    pub fn counter(&self) -> u64 {
        self.counter
    }

    /// The ids of the queues, in ascending order.
    pub fn ids(&self) -> impl Iterator<Item = QueueId> {
        self.by_id.keys().copied()
    }

    #[must_use]
    pub fn get(&self, id: QueueId) -> Option<&Queue> {
        self.by_id.get(&id)
    }

    /// The entries and parked keys of all queues.
    #[must_use]
    pub fn entry_count(&self) -> usize {
        self.by_id.values().map(|queue| queue.entries.weight()).sum()
    }

    fn free_count(&self) -> usize {
        self.bounds.entries.saturating_sub(self.entry_count())
    }

    fn unused_reserve(&self, queue: &Queue) -> usize {
        self.bounds.reserved.saturating_sub(queue.entries.weight())
    }

    /// How many entries an admission may add to `queue`. A queue gets four fifths of what the others
    /// leave, so that an abandoned queue does not take every entry. It always gets its reserve.
    pub(crate) fn capacity(&self, queue: &Queue, shard_capacity: usize) -> usize {
        let used = queue.entries.weight();
        let share = (self.free_count() + used) * 4 / 5;
        share.saturating_sub(used).min(shard_capacity).max(self.unused_reserve(queue))
    }

    /// The number of entries at which a key of `queue` is parked.
    pub(crate) fn key_limit(&self, queue: &Queue) -> usize {
        let blocked_count = |queue: &Queue| queue.entries.blocked_count();
        let is_scarce = blocked_count(queue) >= self.bounds.reserved
            && self.by_id.values().map(blocked_count).sum::<usize>() >= self.bounds.blocked;
        if is_scarce { 1 } else { self.bounds.per_key }
    }

    /// The entries that queues have beyond their reserves.
    fn unreserved_count(&self) -> usize {
        self.by_id.values().map(|it| it.entries.weight().saturating_sub(self.bounds.reserved)).sum()
    }

    fn unreserved_max(&self) -> usize {
        self.bounds.entries + self.bounds.operators
    }

    fn is_within_bounds(&self) -> bool {
        self.by_id.len() <= TOPIC_QUEUES_MAX && self.unreserved_count() <= self.unreserved_max()
    }

    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        command::encode(self)
    }

    /// Decodes the state of a partition whose log has the range `log`.
    ///
    /// # Errors
    /// [`Undecodable`].
    pub fn decode(bytes: &[u8], log: Progress) -> Result<Self, Undecodable> {
        if bytes.len() > STATE_BYTES_MAX {
            return Err(Undecodable::Inconsistent);
        }
        let state: Self = command::decode(bytes)?;
        let is_valid = state.is_within_bounds()
            && state.markers.end <= log.high_watermark()
            && state.by_id.values().all(|queue| queue.is_consistent(log));
        if is_valid { Ok(state) } else { Err(Undecodable::Inconsistent) }
    }
}
