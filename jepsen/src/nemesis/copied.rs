//! Starts a copy of a node's directory alongside the node, as when a machine is cloned. The copy
//! lacks the node's later acknowledgements and votes, so it must not join the cluster.

use std::time::Duration;

use anyhow::Result;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::kill::{kill_at_once, start_again};
use super::{Fault, Hit, World};
use crate::cluster::Node;
use crate::history::Stage;

/// How long the cluster keeps acknowledging records after the copy is taken. The copy lacks these
/// records.
const LEAD: Duration = Duration::from_secs(3);
/// Timeout for the copy to detect that the original node is running.
const REFUSE_WAIT: Duration = Duration::from_secs(30);

/// A second process for a node, running on a copy of its directory. Healing removes it.
#[derive(Debug, Default)]
pub(super) struct Copied {
    copy: Option<Node>,
    killed: Vec<u64>,
}

impl Fault for Copied {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let node = world.any()?;
            world.cluster.node(node)?.pause().await?;
            let copied = world.cluster.copy_of(node);
            world.cluster.node(node)?.resume()?;
            let copy = self.copy.insert(copied?);
            // Kill half of the other nodes, so that they miss the same records as the copy.
            // Together with the copy, they would form a majority that has lost these records.
            let others = world.others(node);
            let (behind, ahead) = others.split_at(others.len() / 2);
            self.killed = others.clone();
            kill_at_once(behind, world).await?;
            tokio::time::sleep(LEAD).await;
            copy.start()?;
            world.note_majority_down(Stage::Injected, &others);
            let killed = kill_at_once(ahead, world).await;
            let restarted = killed.and_then(|()| start_again(behind, world));
            // Also after an error, or the checker would require no progress for the rest of the run.
            world.note_majority_down(Stage::Healed, &others);
            restarted?;
            let what = format!("a copy of the directory of the running node {node}");
            world.remarks.must_refuse(copy, &what, REFUSE_WAIT).await;
            let (said, original) = (copy.log_tail(), world.cluster.node(node)?.ports().peer);
            let names = |address: &dyn ToString| said.contains(&address.to_string());
            let names_both = names(&original) && names(&copy.ports().peer);
            if !copy.runs() && !names_both {
                let summary = format!(
                    "the log of the copy of node {node} does not name both addresses: {said}"
                );
                world.remarks.deaths.push(summary);
            }
            let summary = format!(
                "a copy of node {node} was started alongside the original, {ahead:?} are down"
            );
            Ok(Hit::out(ahead, true, summary))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            if let Some(copy) = self.copy.take() {
                let home = copy.disk().dir().parent().map(std::path::Path::to_owned);
                drop(copy);
                home.map_or(Ok(()), std::fs::remove_dir_all)?;
            }
            start_again(&self.killed, world)
        }
        .boxed()
    }
}
