//! Changes the peer addresses of all nodes simultaneously, as when machines move to another
//! network.

use anyhow::Result;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::kill::kill_at_once;
use super::{Fault, Hit, World};

/// Sets new peer addresses in the settings of all nodes. The new addresses are kept if the nodes
/// find each other.
#[derive(Debug)]
pub(super) struct NewAddresses;

impl NewAddresses {
    async fn change(world: &mut World<'_>) -> Result<()> {
        kill_at_once(&world.all(), world).await?;
        world.cluster.change_peer_addresses();
        world.cluster.start_all()
    }
}

impl Fault for NewAddresses {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            Self::change(world).await?;
            let nodes = world.all();
            Ok(Hit::out(&nodes, true, format!("{nodes:?} have new peer addresses")))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            let Err(error) = world.cluster.wait_ready().await else { return Ok(()) };
            let summary = format!("nodes with new addresses do not find each other: {error:#}");
            world.remarks.deaths.push(summary);
            Self::change(world).await
        }
        .boxed()
    }
}
