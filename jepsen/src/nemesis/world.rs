//! The environment that a fault acts on, and the selection of its target nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context, Result};
use quipu_runtime::Rng;

use super::Remarks;
use crate::cluster::{Cluster, Lab};
use crate::history::{Event, Fault, Recorder, Stage};
use crate::services::Services;

/// The environment that a fault acts on.
#[derive(Debug)]
pub(crate) struct World<'a> {
    /// The cluster under test.
    pub(super) cluster: &'a mut Cluster,
    /// For each node, the last known number of workload partitions that it leads.
    pub(super) leads: &'a BTreeMap<u64, usize>,
    /// The nodes that another fault has taken out of service.
    pub(super) out: &'a BTreeSet<u64>,
    /// The nodes that another fault may keep from running, from reading files, or from responding
    /// to clients.
    pub(super) impaired: &'a BTreeSet<u64>,
    /// The services that run alongside the load, if any.
    pub(super) services: Option<&'a Services>,
    /// The source of randomness.
    pub(super) rng: Rng,
    /// Observations to report at the end of the run.
    pub(super) remarks: &'a mut Remarks,
    /// Writes the history.
    pub(super) recorder: &'a Recorder,
}

impl World<'_> {
    /// All nodes.
    pub(super) fn all(&self) -> Vec<u64> {
        self.cluster.ids()
    }

    /// Picks a random node that is in service.
    pub(super) fn any(&mut self) -> Result<u64> {
        let mut working = self.all();
        working.retain(|node| !self.out.contains(node));
        let count = u64::try_from(working.len())?;
        let place = usize::try_from(self.rng.below(count))?;
        working.get(place).copied().context("no node is left in service")
    }

    /// Picks the node in service that leads the most partitions, or a random one if no leader is
    /// known.
    pub(super) fn leader(&mut self) -> Result<u64> {
        let working = self.leads.iter().filter(|(node, _)| !self.out.contains(node));
        match working.max_by_key(|(_, count)| **count) {
            Some((node, _)) => Ok(*node),
            None => self.any(),
        }
    }

    /// Records the start or the end of a step within a fault during which these nodes, a majority,
    /// are down. The fault itself is recorded only after all its steps.
    pub(super) fn note_majority_down(&self, stage: Stage, nodes: &[u64]) {
        let fault = Fault {
            name: "majority-down".to_owned(),
            stage,
            nodes: nodes.to_vec(),
            bit: true,
            leader: nodes.iter().any(|node| self.leads.contains_key(node)),
            no_majority: true,
        };
        self.recorder.observe(None, Event::Fault(fault));
    }

    /// Records a node exit that the fault explains.
    pub(super) fn note_end(&mut self, node: u64) -> Result<()> {
        let process = self.cluster.node(node)?;
        self.remarks.note_exit(process, format!("node {node} ended: {}", process.end()));
        Ok(())
    }

    /// Checks that a node that was started on an unusable data directory exits on its own with an
    /// error.
    pub(super) async fn must_refuse(
        &mut self,
        node: u64,
        what: &str,
        wait: Duration,
    ) -> Result<()> {
        self.remarks.must_refuse(self.cluster.node(node)?, what, wait).await;
        Ok(())
    }

    /// All nodes except `than`, rotated to start at a random one.
    pub(super) fn others(&mut self, than: u64) -> Vec<u64> {
        let mut others: Vec<u64> = self.all().into_iter().filter(|node| *node != than).collect();
        let rotation = self.rng.below(u64::try_from(others.len()).unwrap_or(1).max(1));
        others.rotate_left(usize::try_from(rotation).unwrap_or_default());
        others
    }

    /// The network.
    pub(super) fn lab(&self) -> Result<&Lab> {
        self.cluster.lab().context("the nodes have no network of their own")
    }
}

/// The effect of a fault.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Hit {
    /// The affected nodes. Empty if the fault affects clients.
    pub(super) nodes: Vec<u64>,
    /// Whether the fault was verified to have taken effect.
    pub(super) bit: bool,
    /// The nodes that cannot be part of a majority while the fault is active.
    pub(super) out: BTreeSet<u64>,
    /// Whether a majority of the nodes has wrong clocks. The nodes cannot detect this, because a
    /// majority agrees on the wrong time.
    pub(super) misleads_majority: bool,
    /// A description of the effect.
    pub(super) summary: String,
}

impl Hit {
    /// A fault that takes nodes out of service.
    pub(super) fn out(nodes: &[u64], bit: bool, summary: String) -> Self {
        Self { out: nodes.iter().copied().collect(), ..Self::hindered(nodes, bit, summary) }
    }

    /// A fault that affects only some clients. All other clients must continue unaffected.
    pub(super) fn of_clients(bit: bool, summary: String) -> Self {
        Self::hindered(&[], bit, summary)
    }

    /// A fault that impairs nodes but leaves them in service.
    pub(super) fn hindered(nodes: &[u64], bit: bool, summary: String) -> Self {
        Self { nodes: nodes.to_vec(), bit, summary, ..Self::default() }
    }
}
