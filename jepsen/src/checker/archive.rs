//! Checks that replicas release only archived records, and that local reads do not need the bucket.
//! Counts the reads of released records.

use std::collections::HashMap;

use super::Anomaly;
use super::family::{Completed, Completion, Family, Moment, Seen};
use super::finding::Findings;
use super::run::Run;
use super::timeline::Rising;
use crate::history::{ArchiveSeen, Call, Event, Outcome, Partition};

/// The error code of a read that needs an unreachable bucket.
const UNAVAILABLE: &str = "ARCHIVE_UNAVAILABLE";
/// Without faults of nodes, a release is in the history within this many nanoseconds.
const OBSERVATION_DELAY: u64 = 5_000_000_000;

/// A partition on a node.
type Replica = (Partition, Option<u64>);

#[derive(Debug, Default)]
pub(crate) struct Archive {
    local_starts: HashMap<Replica, Rising>,
    refusals: Vec<Refusal>,
}

/// A fetch that failed with [`UNAVAILABLE`].
#[derive(Debug)]
struct Refusal {
    replica: Replica,
    offset: u64,
    done: Moment,
}

impl Archive {
    /// When the replica was first seen to have released an offset.
    fn released_at(&self, replica: &Replica, offset: u64) -> Option<Moment> {
        self.local_starts.get(replica)?.first_above(offset)
    }
}

impl Family for Archive {
    fn observed(&mut self, seen: &Seen<'_>, _run: &mut Run, out: &mut Findings) {
        let Event::Archive(state) = seen.event else { return };
        let ArchiveSeen { partition, local_start, archive_end, .. } = state;
        let replica = (partition.clone(), seen.node);
        self.local_starts.entry(replica).or_default().learn(seen.now, *local_start);

        if state.is_released_early() {
            let offsets = [*archive_end, *local_start];
            out.report(Anomaly::ReleasedEarly, partition, &offsets, &[seen.now.line], || {
                format!("a replica starts at {local_start}, but its archive ends at {archive_end}")
            });
        }
    }

    fn completed(&mut self, op: &Completed<'_>, run: &mut Run, out: &mut Findings) {
        let Call::Poll { reads, .. } = &op.open.call else { return };
        let [(partition, offset)] = reads.as_slice() else { return };
        let Some(node) = op.open.node else { return };
        let replica = (partition.clone(), Some(node));

        match op.answer {
            Completion::Ok(Outcome::Polled { partitions }) => {
                let has_records = partitions.iter().any(|polled| !polled.batches.is_empty());
                let released_at = self.released_at(&replica, *offset);
                let is_cold = released_at.is_some_and(|at| at < op.open.invoked);
                if has_records && is_cold && !run.course.in_final_reads() {
                    run.cold_reads += 1;
                    out.note("cold_reads", 1);
                }
            }
            Completion::Fail(error) if error.code == UNAVAILABLE => {
                self.refusals.push(Refusal { replica, offset: *offset, done: op.done });
                out.note("cold_reads_refused", 1);
            }
            _ => {}
        }
    }

    fn finish(&mut self, run: &mut Run, out: &mut Findings) {
        for Refusal { replica, offset, done } in &self.refusals {
            let latest = done.at + OBSERVATION_DELAY;
            let was_cold = self.released_at(replica, *offset).is_some_and(|it| it.at <= latest);
            if was_cold || !run.course.is_calm((done.at, done.at)) {
                continue;
            }

            let (partition, _) = replica;
            out.report(Anomaly::LocalReadRefused, partition, &[*offset], &[done.line], || {
                format!("offset {offset} was on the node's disk, but its fetch needed the bucket")
            });
        }
    }
}
