//! Checks that each workload in the header completes operations while each fault lasts.

use std::collections::BTreeMap;

use super::Anomaly;
use super::family::{Completed, Family, Seen};
use super::finding::Findings;
use super::run::{Pace, Run};
use crate::history::{
    Acks, Call, Event, FETCHES, GROUPS, LOG, Note, Outcome, Polled, SagaStep, ServiceSeen, Stage,
    Step, StreamStep, TAILS, TransactionStep,
};

/// For each workload, the times at which it completed an operation.
#[derive(Debug, Default)]
pub(crate) struct Stalls(BTreeMap<String, Vec<u64>>);

impl Stalls {
    fn count(&mut self, workload: &str, at: u64, run: &Run) {
        if run.limits.workloads.iter().any(|name| name == workload) {
            self.0.entry(workload.to_owned()).or_default().push(at);
        }
    }

    /// The number of operations within an interval, and the longest time in it without one.
    fn measure(&self, workload: &str, began: u64, end: u64) -> (u64, u64) {
        let times = self.0.get(workload).into_iter().flatten().copied();
        let mut operations = 0;
        let mut longest: u64 = 0;
        let mut last = began;
        for at in times.filter(|at| (began..end).contains(at)) {
            operations += 1;
            longest = longest.max(at.saturating_sub(last));
            last = at;
        }
        (operations, longest.max(end.saturating_sub(last)))
    }
}

impl Family for Stalls {
    fn completed(&mut self, op: &Completed<'_>, run: &mut Run, _out: &mut Findings) {
        let workload = match (&op.open.call, op.answer.ok()) {
            (Call::Append { acks: Acks::Quorum, .. }, Some(_)) => LOG,
            (Call::Ack { .. }, Some(_)) => GROUPS,
            (Call::Poll { by: None, .. }, Some(Outcome::Polled { partitions }))
                if partitions.iter().any(|it| !it.batches.is_empty()) =>
            {
                if partitions.iter().any(has_newest_record) {
                    self.count(TAILS, op.done.at, run);
                }
                FETCHES
            }
            _ => return,
        };
        self.count(workload, op.done.at, run);
    }

    fn observed(&mut self, seen: &Seen<'_>, run: &mut Run, _out: &mut Findings) {
        if let Event::Service(ServiceSeen { name, note }) = seen.event
            && is_progress(note)
        {
            self.count(name, seen.now.at, run);
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        let injected = run.course.faults.iter().filter(|(_, it)| it.stage == Stage::Injected);
        for ((since, fault), (began, healed)) in injected.zip(run.course.spans(|_| true)) {
            let end = healed.min(run.course.last.at);
            let lasted_ms = end.saturating_sub(began) / 1_000_000;
            for workload in &run.limits.workloads {
                let (operations, longest) = self.measure(workload, began, end);
                let pace = Pace {
                    fault: fault.name.clone(),
                    workload: workload.clone(),
                    lasted_ms,
                    operations,
                    longest_pause_ms: longest / 1_000_000,
                };
                if 2 * pace.longest_pause_ms >= lasted_ms {
                    out.report(Anomaly::Stalled, workload, &[], &[since.line], || pace.to_string());
                }
                run.paces.push(pace);
            }
        }
    }
}

fn has_newest_record(polled: &Polled) -> bool {
    let Some(last) = polled.batches.last() else { return false };
    polled.high_watermark == Some(last.offset.saturating_add(last.values.len() as u64))
}

/// Whether a service has finished a piece of its work. Attempts, conflicts and aborts do not count.
fn is_progress(note: &Note) -> bool {
    matches!(
        note,
        Note::Stored { .. }
            | Note::Handled { .. }
            | Note::Queue { step: Step::Published { .. } | Step::Acked { .. }, .. }
            | Note::Stream { step: StreamStep::Appended { .. }, .. }
            | Note::Saga { step: SagaStep::Started | SagaStep::Effect { .. }, .. }
            | Note::Transaction { step: TransactionStep::Committed, .. }
    )
}
