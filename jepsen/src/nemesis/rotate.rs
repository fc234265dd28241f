//! Replaces certificates while the nodes run. Handshakes verify each step on both ports.

use std::time::Duration;

use anyhow::Result;
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_testkit::until;

use super::{Fault, Hit, World};

/// Timeout for a node to use changed files. It may still be starting.
const RELOAD_WAIT: Duration = Duration::from_secs(30);
/// One in this many rotations changes the CA.
const CA_CHANGE: u64 = 3;

/// Renews the certificates of random nodes, or moves all nodes and users to a new CA. Healing drops
/// the old CA.
#[derive(Debug, Default)]
pub(super) struct Rotate {
    has_old_ca: bool,
}

/// What the nodes must have loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    /// The certificate in their files, and the newest CA.
    Current,
    /// The same, and no longer the previous CA.
    OnlyNewCa,
}

impl Rotate {
    async fn rotate(&mut self, world: &mut World<'_>) -> Result<Hit> {
        let all = world.all();
        // A node that is starting would exit if it read a new key with the old certificate.
        verify(world, &all, Expected::Current).await?;
        let (nodes, what) = if world.rng.below(CA_CHANGE) == 0 {
            world.cluster.certificates()?.add_ca()?;
            self.has_old_ca = true;
            verify(world, &all, Expected::Current).await?;
            world.cluster.certificates()?.renew_all()?;
            (all, "of a new CA")
        } else {
            let first = world.any()?;
            let nodes: Vec<u64> =
                all.into_iter().filter(|node| *node == first || world.rng.below(2) == 0).collect();
            for node in &nodes {
                world.cluster.certificates()?.renew(*node)?;
            }
            (nodes, "of the same CA")
        };
        let verified = verify(world, &nodes, Expected::Current).await?;
        let summary = format!("{nodes:?} have new certificates {what}, {verified:?} present them");
        Ok(Hit::hindered(&nodes, !verified.is_empty(), summary))
    }
}

impl Fault for Rotate {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let rotated = self.rotate(world).await;
            if let Err(error) = &rotated {
                world.remarks.deaths.push(format!("a rotation failed: {error:#}"));
            }
            rotated
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            if !self.has_old_ca {
                return Ok(());
            }
            world.cluster.certificates()?.drop_old_ca()?;
            let all = world.all();
            if let Err(error) = verify(world, &all, Expected::OnlyNewCa).await {
                world.remarks.deaths.push(format!("the old CA was not dropped: {error:#}"));
            }
            Ok(())
        }
        .boxed()
    }
}

/// Waits until the nodes have loaded their files, and returns the nodes that were checked. It skips
/// those that another fault may keep from reading files or from responding.
async fn verify(world: &mut World<'_>, nodes: &[u64], expected: Expected) -> Result<Vec<u64>> {
    let mut verified = nodes.to_vec();
    verified.retain(|id| !world.impaired.contains(id));
    for id in verified.clone() {
        let ports = world.cluster.node(id)?.ports();
        let certificates = &*world.cluster.certificates()?;
        until(&format!("node {id} to load its TLS files"), RELOAD_WAIT, || async move {
            for port in [ports.client, ports.peer] {
                certificates.check_current(id, port).await?;
                if expected == Expected::OnlyNewCa {
                    certificates.check_old_ca_is_dropped(port).await?;
                }
            }
            Ok(())
        })
        .await?;
    }
    Ok(verified)
}
