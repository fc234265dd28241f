//! State shared by all families of checks: the run's limits, timeline and logs.

use std::collections::HashMap;
use std::fmt;

use super::family::{Moment, Seen};
use super::log::Logs;
use crate::history::{Event, Fault, Limits, Partition, Phase, Stage};

/// The margin before and after a node fault, in nanoseconds. Any effect within this margin may be
/// attributed to the fault.
const FAULT_MARGIN: u64 = 60_000_000_000;

/// State shared by all families of checks.
#[derive(Debug, Default)]
pub(crate) struct Run {
    pub limits: Limits,
    pub course: RunTimeline,
    pub logs: Logs,
    /// The number of transactions whose commit was acknowledged.
    pub transactions: u64,
    /// The number of acknowledged commits by group members on the Kafka port.
    pub kafka_commits: u64,
    /// The number of fetches that returned released records before the final reads.
    pub cold_reads: u64,
    pub paces: Vec<Pace>,
}

/// The progress of one workload during one fault.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Pace {
    /// The name of the fault.
    pub fault: String,
    /// The name of the workload.
    pub workload: String,
    /// How long the fault lasted.
    pub lasted_ms: u64,
    /// The number of operations that the workload completed.
    pub operations: u64,
    /// The longest time in which it completed none.
    pub longest_pause_ms: u64,
}

impl fmt::Display for Pace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fault, workload, lasted_ms, operations, longest_pause_ms } = self;
        write!(
            f,
            "`{workload}` completed {operations} operations in {lasted_ms} ms of {fault}, and none \
             for {longest_pause_ms} ms"
        )
    }
}

/// The timeline of the run: phases, faults and leader changes.
#[derive(Debug, Default)]
pub(crate) struct RunTimeline {
    phases: Vec<(Phase, Moment)>,
    /// Every fault event.
    pub faults: Vec<(Moment, Fault)>,
    leaders: HashMap<Partition, Vec<(Moment, u64)>>,
    /// Last line of the history so far.
    pub last: Moment,
}

impl RunTimeline {
    pub(crate) fn observe(&mut self, seen: &Seen<'_>) {
        match seen.event {
            Event::Phase(phase) => self.phases.push((*phase, seen.now)),
            Event::Fault(fault) => self.faults.push((seen.now, fault.clone())),
            Event::Leader(leader) => {
                let known = self.leaders.entry(leader.partition.clone()).or_default();
                if known.last().is_none_or(|(_, term)| *term != leader.term) {
                    known.push((seen.now, leader.term));
                }
            }
            _ => {}
        }
    }

    /// Whether a partition's leader changed, or a fault hit a leader, after `from`.
    pub(crate) fn leader_disturbed_after(&self, partition: &Partition, from: Moment) -> bool {
        let known = self.leaders.get(partition);
        let changed = known.is_some_and(|all| all.iter().skip(1).any(|(at, _)| *at > from));
        changed || self.fault_between(from, Moment::NEVER, |fault| fault.leader).is_some()
    }

    /// Returns the start and end time of each fault that satisfies `wanted`.
    pub(crate) fn spans(
        &self,
        wanted: impl Fn(&Fault) -> bool,
    ) -> impl Iterator<Item = (u64, u64)> {
        let begun = self.faults.iter().enumerate();
        let begun = begun.filter(move |(_, (_, it))| it.stage == Stage::Injected && wanted(it));
        begun.map(move |(place, (began, fault))| {
            let mut later = self.faults[place..].iter();
            let healed = later.find(|(_, it)| it.stage == Stage::Healed && it.name == fault.name);
            (began.at, healed.map_or(u64::MAX, |(end, _)| end.at))
        })
    }

    /// Whether a fault that satisfies `wanted` was active at some point in the interval, or ended
    /// less than `recovery` before it.
    pub(crate) fn is_hit(
        &self,
        (from, to): (u64, u64),
        recovery: u64,
        wanted: impl Fn(&Fault) -> bool,
    ) -> bool {
        self.spans(wanted).any(|(began, end)| began < to && from < end.saturating_add(recovery))
    }

    /// Whether the interval, extended by a margin on both sides, was free of node faults. The
    /// margin is needed because a fault takes effect before it is recorded, and because nodes need
    /// time to recover.
    pub(crate) fn is_calm(&self, (from, to): (u64, u64)) -> bool {
        !self.is_hit((from, to.saturating_add(FAULT_MARGIN)), FAULT_MARGIN, |fault| {
            !fault.nodes.is_empty()
        })
    }

    /// When a phase began.
    pub(crate) fn began(&self, phase: Phase) -> Option<Moment> {
        self.phases.iter().find(|(name, _)| *name == phase).map(|(_, at)| *at)
    }

    /// Whether the final reads have begun.
    pub(crate) fn in_final_reads(&self) -> bool {
        self.began(Phase::FinalReads).is_some()
    }

    /// The first fault injected between `from` and `to` that satisfies `wanted`.
    pub(crate) fn fault_between(
        &self,
        from: Moment,
        to: Moment,
        wanted: impl Fn(&Fault) -> bool,
    ) -> Option<Moment> {
        let start = self.faults.partition_point(|(at, _)| *at <= from);
        let behind = self.faults[start..].iter().take_while(|(at, _)| *at < to);
        behind
            .filter(|(_, fault)| fault.stage == Stage::Injected && wanted(fault))
            .map(|(at, _)| *at)
            .next()
    }
}
