//! Checks a queue with `order=key`. The logs of its processes reach the history late, so the checks
//! compare the times in the notes, and not the order of the lines.

use std::collections::{BTreeMap, HashMap};

use super::Anomaly;
use super::family::{Family, Seen};
use super::finding::Findings;
use super::run::Run;
use crate::history::{Event, Note, Phase, ServiceSeen, Step};

/// Everything that was seen of the queue.
#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// By partition and offset.
    records: BTreeMap<(u32, u64), Record>,
    /// The offset in each partition from which a reset may have replayed records.
    replayed_from: HashMap<u32, u64>,
    /// The offset in each partition below which a purge may have dropped records.
    purged_below: HashMap<u32, u64>,
}

/// Everything that was seen of one record. Times are in milliseconds.
#[derive(Debug, Default)]
struct Record {
    lines: Vec<u64>,
    /// Known if its publisher got the acknowledgement.
    key: Option<u64>,
    due: Option<i64>,
    /// For each delivery, when it was requested, and when it arrived.
    requested: Vec<i64>,
    delivered: Vec<i64>,
    /// When each ack that may have taken effect was sent, by its lock.
    acking: HashMap<u64, i64>,
    acked: Vec<i64>,
    exhausted: Vec<i64>,
    is_dead: bool,
    may_be_withdrawn: bool,
    is_cancelled: bool,
    dropped: Option<i64>,
    /// From this time on, an operator may have ended its delay and its order.
    taken: Option<i64>,
}

impl Record {
    /// A cancellation succeeds only before the first delivery. A drop may follow some.
    fn is_delivered_though_withdrawn(&self) -> bool {
        let follows_drop = |at: &i64| self.dropped.is_some_and(|dropped| *at > dropped);
        self.requested.iter().any(|at| self.is_cancelled || follows_drop(at))
    }

    /// The time before which the record cannot have left the queue.
    fn open_until(&self) -> Option<&i64> {
        self.acking.values().chain(&self.exhausted).min().max(self.requested.iter().max())
    }
}

impl Family for Queue {
    fn observed(&mut self, seen: &Seen<'_>, _run: &mut Run, _out: &mut Findings) {
        let Event::Service(ServiceSeen { note: Note::Queue { record, step }, .. }) = seen.event
        else {
            return;
        };
        let (partition, offset) = *record;
        let record = self.records.entry(*record).or_default();
        record.lines.push(seen.now.line);
        match *step {
            Step::Published { key, due_ms } => (record.key, record.due) = (Some(key), due_ms),
            Step::Delivered { requested_ms, at_ms } => {
                record.requested.push(requested_ms);
                record.delivered.push(at_ms);
            }
            Step::Acking { lock, at_ms } => _ = record.acking.insert(lock, at_ms),
            Step::LockLost { lock } => _ = record.acking.remove(&lock),
            Step::Acked { at_ms } => record.acked.push(at_ms),
            Step::Exhausted { at_ms } => record.exhausted.push(at_ms),
            Step::Dead => record.is_dead = true,
            Step::Withdrawing => record.may_be_withdrawn = true,
            Step::Cancelled => record.is_cancelled = true,
            Step::Dropped { at_ms } => record.dropped = Some(at_ms),
            Step::Taking { at_ms } => record.taken = Some(at_ms),
            Step::Replaying { start } => {
                let from = self.replayed_from.entry(partition).or_insert(start);
                *from = start.min(*from);
            }
            Step::Purging => {
                let below = self.purged_below.entry(partition).or_default();
                *below = offset.max(*below);
            }
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        let is_complete = run.course.began(Phase::FinalReads).is_some();
        let mut last_of_key = HashMap::new();
        for (&(partition, offset), record) in &self.records {
            let may_repeat = self.replayed_from.get(&partition).is_some_and(|from| offset >= *from);
            let may_be_purged = self.purged_below.get(&partition).is_some_and(|end| offset < *end);
            let may_vanish = may_be_purged || record.may_be_withdrawn;
            let is_ordered = !may_repeat && !may_vanish && record.taken.is_none();

            out.note("queue_records", 1);
            out.note("queue_delayed", record.due.is_some().into());
            out.note("queue_redelivered", (record.delivered.len() > 1).into());
            out.note("queue_dead_letters", record.is_dead.into());
            out.note("queue_cancelled", record.is_cancelled.into());
            out.note("queue_dropped", record.dropped.is_some().into());
            out.note("queue_replayed", (record.acked.len() > 1).into());
            let mut report = |anomaly, other_lines: &[u64], why: &str| {
                let subject = format!("partition {partition} of the queue");
                let lines = [&record.lines, other_lines].concat();
                out.report(anomaly, &subject, &[offset], &lines, || {
                    format!("offset {offset} {why}")
                });
            };
            if is_complete && record.acking.is_empty() && !record.is_dead && !may_vanish {
                report(Anomaly::RecordLost, &[], "was neither acked nor dead-lettered");
            }
            if record.is_delivered_though_withdrawn() {
                report(Anomaly::WithdrawnDelivered, &[], "was withdrawn, but was delivered");
            }
            if !may_repeat && let [acked, others @ ..] = &record.acked[..] {
                if !others.is_empty() || record.requested.iter().any(|at| at > acked) {
                    report(Anomaly::DeliveredAfterAck, &[], "was still in the queue after its ack");
                }
                if record.is_dead {
                    report(
                        Anomaly::AckedAndDead,
                        &[],
                        "was acked by a handler and has a dead letter",
                    );
                }
            }
            let Some(first) = record.delivered.iter().min() else { continue };
            if let Some(due) = record.due.filter(|due| first < due)
                && record.taken.is_none_or(|taken| *first < taken)
            {
                report(
                    Anomaly::Early,
                    &[],
                    &format!("was delivered {} ms early", due.abs_diff(*first)),
                );
            }
            if is_ordered
                && let (Some(key), None) = (record.key, record.due)
                && let Some(earlier) = last_of_key.insert((partition, key), record)
                && Some(first) < earlier.open_until()
            {
                report(
                    Anomaly::KeyOrder,
                    &earlier.lines,
                    "overtook an unsettled record of its key",
                );
            }
        }
    }
}
