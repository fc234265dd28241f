//! Fills a node's disk completely. The node may reject requests or exit, but it must not lose data.

use anyhow::Result;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::{Fault, Hit, World, kill};

/// A full disk. Healing frees the space and restarts the node.
#[derive(Debug, Default)]
pub(super) struct DiskFull {
    hit: Option<u64>,
}

impl Fault for DiskFull {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let node = world.any()?;
            let disk = world.cluster.node(node)?.disk();
            self.hit = Some(node);
            let taken = disk.fill()?;
            let bit = disk.free()? < 4096;
            let summary = format!("filled the last {} MiB of the disk of node {node}", taken >> 20);
            Ok(Hit::out(&[node], bit, summary))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            let Some(node) = self.hit else { return Ok(()) };
            let hit = world.cluster.node(node)?;
            hit.disk().clear()?;
            // The node may be about to exit. A restart puts it into a known state.
            if hit.runs() {
                hit.kill()?;
            }
            kill::start_again(&[node], world)
        }
        .boxed()
    }
}
