//! Checks a queue with `order=key`. The logs of its processes reach the history late, so the checks
//! compare the times in the notes, and not the order of the lines.

use std::collections::{BTreeMap, HashMap};

use super::Anomaly;
use super::family::{Family, Seen};
use super::finding::Findings;
use super::run::Run;
use crate::history::{Event, Note, Phase, ServiceSeen, Step};

/// The records of the queue, by partition and offset.
#[derive(Debug, Default)]
pub(crate) struct Queue(BTreeMap<(u32, u64), Record>);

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
}

impl Record {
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
        let record = self.0.entry(*record).or_default();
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
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        let is_complete = run.course.began(Phase::FinalReads).is_some();
        let mut last_of_key = HashMap::new();
        for (&(partition, offset), record) in &self.0 {
            out.note("queue_records", 1);
            out.note("queue_delayed", record.due.is_some().into());
            out.note("queue_redelivered", (record.delivered.len() > 1).into());
            out.note("queue_dead_letters", record.is_dead.into());
            let mut report = |anomaly, other_lines: &[u64], why: &str| {
                let subject = format!("partition {partition} of the queue");
                let lines = [&record.lines, other_lines].concat();
                out.report(anomaly, &subject, &[offset], &lines, || {
                    format!("offset {offset} {why}")
                });
            };
            if is_complete && record.acking.is_empty() && !record.is_dead {
                report(Anomaly::RecordLost, &[], "was neither acked nor dead-lettered");
            }
            if let [acked, others @ ..] = &record.acked[..] {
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
            if let Some(due) = record.due.filter(|due| first < due) {
                report(
                    Anomaly::Early,
                    &[],
                    &format!("was delivered {} ms early", due.abs_diff(*first)),
                );
            }
            if let (Some(key), None) = (record.key, record.due)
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
