//! Checks that appends make progress while a majority is healthy.

use super::Anomaly;
use super::family::{Completed, Family};
use super::finding::Findings;
use super::run::{Run, RunTimeline};
use crate::history::{Outcome, Phase};

/// Checks that appends make progress while a majority is healthy.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    acked_at: Vec<u64>,
}

impl Family for Progress {
    fn completed(&mut self, op: &Completed<'_>, _run: &mut Run, _out: &mut Findings) {
        if let Some(Outcome::Appended { offset: Some(_) }) = op.answer.ok() {
            self.acked_at.push(op.done.at);
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        let width = run.limits.window_ms.saturating_mul(1_000_000);
        let (Some(load), Some(end)) = (run.course.began(Phase::Load), end_of_load(&run.course))
        else {
            return;
        };
        if width == 0 {
            return;
        }
        let recovery = run.limits.heal_ms.saturating_mul(1_000_000);
        let mut start = load.at;
        while start.saturating_add(width) <= end {
            let window = (start, start + width);
            let is_out = run.course.is_hit(window, recovery, |fault| fault.no_majority);
            let from = self.acked_at.partition_point(|at| *at < window.0);
            let to = self.acked_at.partition_point(|at| *at < window.1);
            if !is_out && ((to - from) as u64) < run.limits.window_acked_min {
                out.report(Anomaly::NoProgress, &"the run", &[], &[load.line], || {
                    format!(
                        "{} appends were acknowledged from {} ms to {} ms of the run",
                        to - from,
                        window.0 / 1_000_000,
                        window.1 / 1_000_000
                    )
                });
            }
            start += width;
        }
    }
}

fn end_of_load(course: &RunTimeline) -> Option<u64> {
    let ends = [Phase::LoadStopped, Phase::FinalReads, Phase::End];
    ends.into_iter().find_map(|phase| course.began(phase)).map(|end| end.at)
}
