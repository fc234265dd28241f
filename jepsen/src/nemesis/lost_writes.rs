//! Kills the process and discards its unflushed writes: either all of them or random blocks.
//!
//! This is stricter than a power loss on a real file system: a directory entry is also lost unless
//! its directory was flushed, and writes do not keep their order.

use anyhow::Result;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::kill::{kill_at_once, start_again};
use super::{Fault, Hit, World};
use crate::cluster::Loss;

/// A loss of writes on one node, or on all nodes simultaneously.
#[derive(Debug)]
pub(super) struct LostWrites {
    is_all: bool,
    is_torn: bool,
    killed: Vec<u64>,
}

impl LostWrites {
    pub(super) const fn whole(is_all: bool) -> Self {
        Self { is_all, is_torn: false, killed: Vec::new() }
    }

    pub(super) const fn torn(is_all: bool) -> Self {
        Self { is_all, is_torn: true, killed: Vec::new() }
    }
}

impl Fault for LostWrites {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let nodes = if self.is_all { world.all() } else { vec![world.leader()?] };
            kill_at_once(&nodes, world).await?;
            self.killed.clone_from(&nodes);
            let mut summary = Vec::new();
            for node in &nodes {
                let layer = world.cluster.node(*node)?.disk().layer()?;
                let loss = if self.is_torn { Loss::Some(&mut world.rng) } else { Loss::All };
                let lost = layer.lose(loss)?;
                summary.push(format!(
                    "node {node} lost {} of {} unflushed blocks and {} directory changes",
                    lost.blocks,
                    lost.blocks + lost.kept,
                    lost.names
                ));
            }
            Ok(Hit::out(&nodes, true, summary.join(", ")))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move { start_again(&self.killed, world) }.boxed()
    }
}
