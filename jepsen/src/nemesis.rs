//! Injects faults into the cluster according to a plan and heals them, recording both in the
//! history.
//!
//! Each fault has its own file with one type that implements [`Fault`], and a [`Kind`] that belongs
//! to a family. Some family names are reserved for faults that are not implemented yet.

mod asleep;
mod bucket;
mod clients;
mod clock;
mod clock_at_start;
mod copied;
mod disk_error;
mod disk_full;
mod duplicate;
mod flood;
mod intruders;
mod kill;
mod kind;
mod limits;
mod loss;
mod lost_writes;
mod membership;
mod memory;
mod new_addresses;
mod packets;
mod part_kill;
mod partition;
mod pause;
mod plan;
mod power;
mod remarks;
mod restarts;
mod restored;
mod restored_all;
mod rolling;
mod rot;
mod rotate;
mod slow;
mod slow_disk;
mod slowness;
mod swapped;
mod unread;
mod wiped;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use anyhow::Result;
use futures::future::BoxFuture;
use quipu_runtime::Rng;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::history::{Event, Fault as FaultLine, Recorder, Stage};
use crate::say::say;
use crate::services::Services;
use crate::soak::Usage;
pub use kind::{Kind, Needs, UnknownFault};
pub use plan::{Plan, Step};
pub(crate) use remarks::Remarks;
use world::{Hit, World};

/// Interval for checking whether a process has exited on its own.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long after its end a fault still explains a node's exit. The delay is needed because an
/// error that the fault caused may still be propagating.
const AFTERMATH: Duration = Duration::from_secs(5);

/// For each node, the number of workload partitions that it leads.
pub(crate) type Leads = BTreeMap<u64, usize>;

/// One fault. It is healed exactly once, even if its injection failed halfway.
pub(crate) trait Fault: fmt::Debug + Send {
    /// Injects the fault and resolves once it has taken effect.
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>>;

    /// Heals the fault.
    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>>;
}

/// A fault that is currently active.
#[derive(Debug)]
struct Active {
    step: Step,
    fault: Box<dyn Fault>,
    hit: Hit,
}

/// Injects faults into the cluster according to a plan.
#[derive(Debug)]
pub(crate) struct Nemesis<'a> {
    recorder: Recorder,
    leads: watch::Receiver<Leads>,
    services: Option<&'a Services>,
    /// Present in a soak run. It is sampled here, because a fault cannot unmount a disk that is
    /// being measured.
    usage: Option<Usage>,
    active: Vec<Active>,
    /// Recently healed faults that may make nodes exit: when each was healed, and which nodes it
    /// affected.
    lately: Vec<(Instant, Hit)>,
    remarks: Remarks,
}

impl<'a> Nemesis<'a> {
    pub(crate) fn new(
        recorder: Recorder,
        leads: watch::Receiver<Leads>,
        services: Option<&'a Services>,
        usage: Option<Usage>,
    ) -> Self {
        let (active, lately, remarks) = (Vec::new(), Vec::new(), Remarks::default());
        Self { recorder, leads, services, usage, active, lately, remarks }
    }

    /// Executes a plan and heals all faults at the end. Returns the observations about node
    /// behaviour.
    pub(crate) async fn follow(mut self, plan: &Plan, cluster: &mut Cluster) -> Result<Remarks> {
        let begun = Instant::now();
        for step in plan.steps() {
            self.wait(begun + step.at, begun, cluster).await?;
            self.begin(*step, begun, cluster).await;
        }
        let last = plan.steps().iter().map(|step| step.until).max().unwrap_or_default();
        let end = self.usage.as_ref().map_or(last, |usage| usage.time.max(last));
        self.wait(begun + end, begun, cluster).await?;
        self.watch_over(cluster)?;
        cluster.start_all()?;
        if let Some(usage) = &self.usage {
            usage.judge(&mut self.remarks);
        }
        Ok(self.remarks)
    }

    /// Waits until `until`. Meanwhile heals the faults that are due and restarts nodes that died.
    async fn wait(&mut self, until: Instant, begun: Instant, cluster: &mut Cluster) -> Result<()> {
        loop {
            self.watch_over(cluster)?;
            let due = self.active.iter().map(|active| begun + active.step.until).min();
            let next = due.map_or(until, |due| due.min(until));
            if Instant::now() < next {
                if let Some(usage) = &mut self.usage {
                    usage.sample(cluster.nodes_mut())?;
                }
                tokio::time::sleep_until(next.min(Instant::now() + EXIT_POLL_INTERVAL)).await;
                continue;
            }
            let ended = self.active.iter().position(|it| begun + it.step.until <= next);
            match ended {
                Some(place) => self.end(place, cluster).await?,
                None => return Ok(()),
            }
        }
    }

    async fn begin(&mut self, step: Step, begun: Instant, cluster: &mut Cluster) {
        let (out, impaired) = (self.out(), &self.impaired());
        let leads = self.leads.borrow().clone();
        let mut fault = step.kind.fault();
        let rng = Rng::seeded(step.seed);
        let (services, remarks) = (self.services, &mut self.remarks);
        let recorder = &self.recorder;
        let mut world =
            World { cluster, leads: &leads, out: &out, impaired, services, rng, remarks, recorder };
        let hit = match fault.start(&mut world).await {
            Ok(hit) => hit,
            Err(error) => {
                say(&format!("{:>5.1} s  {} failed: {error:#}", seconds(begun), step.kind));
                Hit::default()
            }
        };
        say(&format!("{:>5.1} s  {}: {}", seconds(begun), step.kind, hit.summary));
        self.note(step.kind, Stage::Injected, &hit, &leads, cluster);
        self.active.push(Active { step, fault, hit });
    }

    async fn end(&mut self, place: usize, cluster: &mut Cluster) -> Result<()> {
        let Active { step, mut fault, hit } = self.active.swap_remove(place);
        let (out, leads) = (self.out(), self.leads.borrow().clone());
        let impaired = &self.impaired();
        let rng = Rng::seeded(step.seed);
        let (services, remarks) = (self.services, &mut self.remarks);
        let recorder = &self.recorder;
        let mut world =
            World { cluster, leads: &leads, out: &out, impaired, services, rng, remarks, recorder };
        fault.heal(&mut world).await?;
        self.note(step.kind, Stage::Healed, &hit, &leads, cluster);
        if matches!(step.kind, Kind::Flood | Kind::Intruders) {
            // Healing these faults kills all nodes. Record that in the history for the checker.
            let all = Hit::out(&cluster.ids(), true, String::new());
            for stage in [Stage::Injected, Stage::Healed] {
                self.note(Kind::KillAll, stage, &all, &leads, cluster);
            }
        }
        if step.kind.may_end_nodes() {
            self.lately.push((Instant::now(), hit));
        }
        Ok(())
    }

    /// The nodes that active faults have taken out of service.
    fn out(&self) -> BTreeSet<u64> {
        self.active.iter().flat_map(|active| active.hit.out.iter().copied()).collect()
    }

    /// The nodes that a fault other than a partition between nodes affects, or may still terminate.
    fn impaired(&self) -> BTreeSet<u64> {
        let impairs = |kind: Kind| kind.family() != "partition" || kind == Kind::Clients;
        let active = self.active.iter().filter(|it| impairs(it.step.kind)).map(|it| &it.hit);
        let lately = self.lately.iter().filter(|(ended, _)| ended.elapsed() < AFTERMATH);
        let hits = active.chain(lately.map(|(_, hit)| hit));
        hits.flat_map(|hit| hit.nodes.iter().chain(&hit.out).copied()).collect()
    }

    fn note(&self, kind: Kind, stage: Stage, hit: &Hit, leads: &Leads, cluster: &Cluster) {
        let all = cluster.ids().len();
        let out = self.out().union(&hit.out).count();
        self.recorder.observe(
            None,
            Event::Fault(FaultLine {
                name: kind.name().to_owned(),
                stage,
                nodes: hit.nodes.clone(),
                bit: hit.bit,
                leader: hit.nodes.iter().any(|node| leads.contains_key(node)),
                no_majority: all - out <= all / 2 || hit.misleads_majority,
            }),
        );
    }

    /// Restarts nodes that exited on their own.
    fn watch_over(&mut self, cluster: &mut Cluster) -> Result<()> {
        let active = self.active.iter().filter(|active| active.step.kind.may_end_nodes());
        let active: BTreeSet<u64> =
            active.flat_map(|active| active.hit.nodes.iter().copied()).collect();
        // A fault excuses exits until they have been looked for, which a slow injection may delay.
        let lately = self.lately.iter().flat_map(|(_, hit)| hit.nodes.iter().copied());
        let lately: BTreeSet<u64> = lately.collect();
        self.lately.retain(|(ended, _)| ended.elapsed() < AFTERMATH);
        for node in cluster.nodes_mut() {
            if !node.has_died() {
                continue;
            }
            let summary = format!("node {} exited on its own: {}", node.id(), node.end());
            say(&summary);
            if active.contains(&node.id()) {
                // The node is restarted when the fault is healed.
                self.remarks.note_exit(node, summary);
            } else if lately.contains(&node.id()) {
                self.remarks.note_exit(node, summary);
                node.start()?;
            } else {
                self.remarks.deaths.push(format!("{summary}\n{}", node.log_tail()));
                node.start()?;
            }
        }
        Ok(())
    }
}

fn seconds(since: Instant) -> f64 {
    since.elapsed().as_secs_f64()
}
