//! Checks that misbehaving clients do not harm well-behaved clients. The well-behaved clients must
//! keep at least half their throughput, and their short calls must stay short. The same applies
//! while the bucket fails.

use std::collections::BTreeMap;

use super::Anomaly;
use super::family::{Completed, Family, Moment};
use super::finding::Findings;
use super::run::Run;
use crate::history::{Call, Phase};

const SECOND: u64 = 1_000_000_000;
/// Minimum number of seconds over which a rate is measured.
const SECONDS_MIN: usize = 5;

/// The activity of well-behaved clients.
#[derive(Debug, Default)]
pub(crate) struct Bystanders {
    /// Start and end of each call that is not a long poll or otherwise expected to wait.
    calls: Vec<(Moment, Moment)>,
    /// For each process, the second in which each of its appends was acknowledged.
    acked_in: BTreeMap<u64, Vec<u64>>,
}

impl Family for Bystanders {
    fn completed(&mut self, op: &Completed<'_>, _run: &mut Run, _out: &mut Findings) {
        match &op.open.call {
            Call::Append { .. } => {
                if op.answer.ok().is_some() {
                    let seconds = self.acked_in.entry(op.open.process).or_default();
                    seconds.push(op.done.at / SECOND);
                }
            }
            Call::ListOffsets { .. }
            | Call::FetchCommitted { .. }
            | Call::Describe { .. }
            | Call::Poll { by: None, .. } => {}
            _ => return,
        }
        if op.done != Moment::NEVER {
            self.calls.push((op.open.invoked, op.done));
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        let of_clients = run.course.spans(|fault| fault.bit && fault.nodes.is_empty());
        let spans: Vec<(u64, u64)> = of_clients.filter(|span| run.course.is_calm(*span)).collect();
        let Some(load) = run.course.began(Phase::Load).filter(|_| !spans.is_empty()) else {
            return;
        };
        let limit = run.limits.short_call_ms.saturating_mul(1_000_000);
        for (invoked, done) in &self.calls {
            let took = done.at - invoked.at;
            let meanwhile =
                || spans.iter().any(|(began, end)| invoked.at < *end && *began < done.at);
            if took > limit && meanwhile() {
                let lines = [invoked.line, done.line];
                out.report(Anomaly::HeldUp, &"the run", &[], &lines, || {
                    format!(
                        "a short call took {} ms while the nodes were healthy",
                        took / 1_000_000
                    )
                });
            }
        }
        let last = self.acked_in.values().flatten().max().copied().unwrap_or_default();
        let is_calm = |second: &u64| {
            let span = (second * SECOND, (second + 1) * SECOND);
            run.course.is_calm(span) && !run.course.is_hit(span, 0, |_| true)
        };
        let calm: Vec<u64> = (load.at / SECOND + 1..last).filter(is_calm).collect();
        for (process, acked) in &self.acked_in {
            let before = acked.iter().filter(|second| calm.binary_search(second).is_ok()).count();
            for (began, end) in &spans {
                let span = began / SECOND + 1..end / SECOND;
                let seconds = span.clone().count();
                let count = acked.iter().filter(|second| span.contains(*second)).count();
                let is_judged = seconds.min(calm.len()) >= SECONDS_MIN;
                if is_judged && 2 * count * calm.len() < before * seconds {
                    out.report(Anomaly::SlowedDown, &"the run", &[], &[], || {
                        format!(
                            "process {process} had {count} appends acknowledged in {seconds} s \
                             of a fault that hit no node, and {before} in {} seconds without faults",
                            calm.len()
                        )
                    });
                }
            }
        }
    }
}
