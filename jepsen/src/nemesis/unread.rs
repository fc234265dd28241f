//! Two or two hundred clients that never read their responses, or that send only half of a request.
//! The node must report them, close their connections after a while, and keep serving all other
//! clients as before.

use std::time::Duration;

use anyhow::{Result, ensure};
use futures::FutureExt;
use futures::future::BoxFuture;
use quipu_client::NodeId;
use quipu_client::health::Problem;
use quipu_testkit::{metrics, until};
use tokio::process::{Child, Command};
use tonic::transport::Endpoint;

use super::{Fault, Hit, World};
use crate::neglect::first_partition;
use crate::services;

/// Possible numbers of clients. A few clients can harm other clients through the resources that
/// they hold. Many clients can harm them through their sheer number.
const CROWDS: [u16; 2] = [2, 200];
/// The most memory that the clients may cost a node. Their address has a quota of 64 MiB for
/// responses and 32 MiB for requests. The rest is for the buffers and the small fallback responses
/// of the individual connections.
const MEMORY_MAX: u64 = 192 << 20;
/// Timeout for the clients to connect.
const CONNECT_WAIT: Duration = Duration::from_secs(30);
/// Timeout for the node to close the connections. It closes them after 30 s without progress and
/// checks every 10 s. On a busy machine the last client may connect a minute after the first.
const CLOSE_WAIT: Duration = Duration::from_secs(120);
/// Interval for polling the node's metrics.
const PACE: Duration = Duration::from_secs(1);
/// The metric that counts the connections that the node closes (`CLOSED`), and the label for
/// connections closed because of unread responses (`REASON`).
const CLOSED: &str = "quipu_connections_refused_total";
const REASON: &str = "reason=\"not-taken\"";

/// The metric and labels for open client connections.
const OPEN: (&str, [&str; 2]) = ("quipu_connections", ["listener=\"client\"", "state=\"open\""]);

/// Clients that stay alive but do not read. They run in a separate process.
#[derive(Debug, Default)]
pub(super) struct Unread {
    hit: Option<Before>,
    clients: Option<Child>,
}

/// The state of the node before the fault.
#[derive(Debug)]
struct Before {
    node: u64,
    count: u16,
    not_taken: f64,
    memory: u64,
}

impl Fault for Unread {
    fn start<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<Hit>> {
        async move {
            let any = world.any()?;
            let any = world.cluster.node(any)?.ports().client;
            let any = Endpoint::from_shared(format!("http://{any}"))?.connect().await?;
            let (node, _) = first_partition(any).await?;
            let count = CROWDS[usize::try_from(world.rng.below(2))?];
            let from = world.cluster.hostile_address();
            let process = world.cluster.node(node)?;
            let ports = process.ports();
            let not_taken = metrics::at(ports.metrics, CLOSED, &[REASON]).await?;
            let open = metrics::at(ports.metrics, OPEN.0, &OPEN.1).await?;
            let memory = process.memory_peak()?;
            self.hit = Some(Before { node, count, not_taken, memory });
            // Normal priority: at a low one, connecting takes minutes on a busy machine.
            self.clients = Command::new(services::program()?)
                .args(["neglects", &format!("{from},{}", ports.client), &count.to_string()])
                .kill_on_drop(true)
                .spawn()?
                .into();
            let connected = until("clients to connect", CONNECT_WAIT, async || {
                tokio::time::sleep(PACE).await;
                let now = metrics::at(ports.metrics, OPEN.0, &OPEN.1).await?;
                ensure!(
                    now > open + 1.0,
                    "{now} connections are open, {open} were before the fault"
                );
                Ok(())
            });
            let bit = connected.await.is_ok();
            Ok(Hit::of_clients(
                bit,
                format!("{count} clients do not read the responses of node {node}"),
            ))
        }
        .boxed()
    }

    fn heal<'a>(&'a mut self, world: &'a mut World<'_>) -> BoxFuture<'a, Result<()>> {
        async move {
            let Some(Before { node, count, not_taken, memory }) = self.hit else {
                return Ok(());
            };
            let (servers, from) = (world.cluster.operator(), world.cluster.hostile_address());
            let process = world.cluster.node(node)?;
            let page = process.ports().metrics;
            let ended = until(
                "the connections of clients that do not read to be closed",
                CLOSE_WAIT,
                async || {
                    tokio::time::sleep(PACE).await;
                    // The metric does not count connections that end by a missed keepalive.
                    let open = process.connections_from(from)?;
                    ensure!(open == 0, "{open} connections of {count} clients are still open");
                    ensure!(
                        metrics::at(page, CLOSED, &[REASON]).await? > not_taken,
                        "no connection was closed because of unread responses"
                    );
                    let admin = servers.connect().await?.admin();
                    let problems = admin.describe_cluster_at(NodeId::new(node)).await?.problems;
                    let is_unread = |it: &Problem| matches!(it, Problem::ClientNotReading { .. });
                    ensure!(problems.iter().any(is_unread), "{problems:?}");
                    Ok(())
                },
            );
            let broken = ended.await.err().map(|error| format!("{error:#}"));
            let exited = self.clients.as_mut().map(Child::try_wait).transpose()?.flatten();
            let broken =
                broken.or_else(|| exited.map(|it| format!("the clients exited early: {it}")));
            // An unexpected exit of the node is detected elsewhere.
            let more = process.memory_peak().unwrap_or_default().saturating_sub(memory);
            let costs = (more > MEMORY_MAX)
                .then(|| format!("{count} clients cost {} MiB of memory", more >> 20));
            let broken = broken.into_iter().chain(costs).map(|why| format!("node {node}: {why}"));
            world.remarks.deaths.extend(broken);
            self.clients = None;
            Ok(())
        }
        .boxed()
    }
}
