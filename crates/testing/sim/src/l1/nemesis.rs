//! Injects faults one after another, and heals them later.

use std::sync::Arc;
use std::time::Duration;

use quipu_runtime::Rng;
use quipu_types::NodeId;
use tokio_util::sync::CancellationToken;

use super::census::Event;
use super::cluster_env::ClusterEnv;
use super::host::Host;
use super::plan::disk_faults;
use crate::commands::{one_in, pick};
use crate::node::End;

/// Maximum duration of a network partition, a pause or a slow disk. Unit: milliseconds.
const LASTS_MS: u64 = 5_000;

/// Maximum delay between the start of a snapshot transfer and the crash that is to interrupt it.
/// Unit: milliseconds.
const SNAPSHOT_CRASH_DELAY_MS: u64 = 25;

/// The fault injector.
pub(crate) struct Nemesis {
    cluster_env: ClusterEnv,
    hosts: Arc<Vec<Host>>,
    rng: Rng,
    stop: CancellationToken,
}

impl Nemesis {
    pub(crate) const fn new(
        cluster_env: ClusterEnv,
        hosts: Arc<Vec<Host>>,
        rng: Rng,
        stop: CancellationToken,
    ) -> Self {
        Self { cluster_env, hosts, rng, stop }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn work(mut self) {
        loop {
            let pause = Duration::from_millis(self.rng.below(self.cluster_env.plan.fault_pause_ms));
            let slept = self.stop.run_until_cancelled(tokio::time::sleep(pause)).await;
            if slept.is_none() {
                return;
            }
            self.inject_fault();
        }
    }

    /// Crashes nodes while an empty replica on them is receiving a snapshot, until `stop` is
    /// cancelled.
    pub(crate) async fn ambush(mut self) {
        let mut fed = self.cluster_env.replicas.fed();
        let stop = self.stop.clone();
        stop.run_until_cancelled(async {
            while fed.changed().await.is_ok() {
                let node = *fed.borrow_and_update();
                let victim = self.hosts.iter().find(|host| Some(host.id()) == node).cloned();
                if let Some(victim) = victim.filter(|_| one_in(&mut self.rng, 3)) {
                    let pause = Duration::from_millis(self.rng.below(SNAPSHOT_CRASH_DELAY_MS));
                    tokio::time::sleep(pause).await;
                    victim.crash(pick(&mut self.rng, &[End::Kill, End::PowerCut]));
                }
            }
        })
        .await;
    }

    fn inject_fault(&mut self) {
        match self.rng.below(100) {
            0..12 => self.any_host().crash(End::Kill),
            12..20 => self.any_host().crash(End::PowerCut),
            20..24 => self.blackout(),
            24..36 => {
                let faults = disk_faults(&mut self.rng);
                self.any_host().plan_faults(faults);
            }
            36..58 => self.partition(),
            58..68 => self.reset(),
            68..80 => self.pause(),
            80..95 => self.slow_down(),
            _ => self.stop_one(),
        }
    }

    fn any_host(&mut self) -> Host {
        let count = u64::try_from(self.hosts.len()).expect("the value is small");
        self.hosts[usize::try_from(self.rng.below(count)).expect("the value is small")].clone()
    }

    fn leader(&mut self) -> Host {
        let shards: Vec<_> = self.cluster_env.shards().collect();
        let shard = pick(&mut self.rng, &shards);
        let leads = |host: &&Host| {
            host.hosted(shard).is_some_and(|hosted| hosted.group.leadership().is_some())
        };
        let found = self.hosts.iter().find(leads).cloned();
        found.unwrap_or_else(|| self.any_host())
    }

    /// Picks a node, usually a leader.
    fn victim(&mut self) -> Host {
        if one_in(&mut self.rng, 3) { self.any_host() } else { self.leader() }
    }

    fn blackout(&mut self) {
        self.cluster_env.context.count(Event::Blackout, format_args!("all nodes lose power"));
        self.hosts.iter().for_each(|host| host.crash(End::PowerCut));
    }

    fn reset(&mut self) {
        let (one, other) = (self.any_host().id(), self.any_host().id());
        self.cluster_env.net.reset(one, other);
    }

    /// Cuts some nodes off, in one direction or both.
    fn partition(&mut self) {
        let first = self.victim().id();
        let side: Vec<NodeId> = self
            .cluster_env
            .nodes()
            .filter(|node| *node == first || one_in(&mut self.rng, 4))
            .collect();
        let others: Vec<NodeId> =
            self.cluster_env.nodes().filter(|node| !side.contains(node)).collect();
        let (leaves, enters) = pick(&mut self.rng, &[(true, true), (true, false), (false, true)]);
        let mut cuts = Vec::new();
        for (one, other) in
            side.iter().flat_map(|one| others.iter().map(move |other| (*one, *other)))
        {
            cuts.extend(leaves.then_some((one, other)));
            cuts.extend(enters.then_some((other, one)));
        }
        let event = format_args!("network partition blocks {cuts:?}");
        self.cluster_env.context.count(Event::Partitioned, event);
        self.cut_for_a_while(cuts);
    }

    fn cut_for_a_while(&mut self, cuts: Vec<(NodeId, NodeId)>) {
        let net = self.cluster_env.net.clone();
        cuts.iter().for_each(|(from, to)| net.cut(*from, *to));
        self.later(move || cuts.iter().for_each(|(from, to)| net.heal(*from, *to)));
    }

    /// Runs an action after a random delay, or as soon as fault injection stops.
    fn later(&mut self, heal: impl FnOnce() + Send + 'static) {
        let pause = Duration::from_millis(self.rng.below(LASTS_MS));
        let stop = self.stop.clone();
        self.cluster_env.spawn("heal", async move {
            stop.run_until_cancelled(tokio::time::sleep(pause)).await;
            heal();
        });
    }

    /// Pauses a node: it receives nothing, sends nothing and flushes nothing.
    fn pause(&mut self) {
        let host = self.victim();
        let own = host.id();
        self.cluster_env.context.count(Event::Paused, format_args!("node {own} is paused"));
        let others = self.cluster_env.nodes().filter(|node| *node != own);
        let cuts: Vec<_> = others.flat_map(|other| [(own, other), (other, own)]).collect();
        let net = self.cluster_env.net.clone();
        cuts.iter().for_each(|(from, to)| net.cut(*from, *to));
        host.pace.hold();
        self.later(move || {
            host.pace.release();
            cuts.iter().for_each(|(from, to)| net.heal(*from, *to));
        });
    }

    /// Slows a disk down, and usually cuts the power before it has caught up.
    fn slow_down(&mut self) {
        let host = self.victim();
        self.cluster_env
            .context
            .count(Event::Slowed, format_args!("the disk of node {} is slow", host.id()));
        host.pace.slow(true);
        let crashes = !one_in(&mut self.rng, 3);
        let stop = self.stop.clone();
        self.later(move || {
            host.pace.slow(false);
            if crashes && !stop.is_cancelled() {
                host.crash(End::PowerCut);
            }
        });
    }

    fn stop_one(&mut self) {
        let host = self.any_host();
        self.cluster_env.spawn("stop", async move { host.stop().await });
    }
}
