//! `quipu node drain`: asks whether a node may stop, and moves its leaderships away.

mod leaderships;
mod surplus;

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use dns_lookup::LookupErrorKind::{NoData, NoName};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use quipu_client::transport::{Channel, Transport};
use quipu_client::{Admin, ClusterDescription, Error, ErrorCode, NodeChange, NodeId, stop_signal};
use quipu_types::named;
use tokio::time::{Instant, sleep, timeout};

use crate::args::{DrainArgs, Global};
use crate::connect::{FindOwnNode, OwnNode, SERVICE, Target};
use crate::exit::{FAILED, Failure, UNAVAILABLE};
use crate::waiting::Remaining;
use crate::{context, output, start_point, waiting};
use leaderships::RemainingLeaderships;
use surplus::OnlyReplica;

/// Default duration of a drain, in case the operator forgets to end it.
const SPAN: Duration = Duration::from_secs(3600);
/// Default duration of a drain until restart. If no restart follows, the node becomes active again
/// after this time. It is longer than the time that a node is given to stop.
const SPAN_UNTIL_RESTART: Duration = Duration::from_secs(15 * 60);
/// The first pause between two drain requests. The pause grows up to [`PAUSE_MAX`], because each
/// request adds a record to the audit log.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The pause between two lookups of a host of `--while-resolves`.
const LOOKUP_PAUSE: Duration = Duration::from_secs(2);
/// How long the responding nodes must be cut off from the majority before the majority counts as
/// lost. It is also the timeout of each request.
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the leaderships to move. It is longer than any `cluster.dns-cache-time`.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the subcommand.
pub(super) async fn run(
    global: &Global,
    args: DrainArgs,
    find_own_node: FindOwnNode,
) -> anyhow::Result<()> {
    let limit = match &args.timeout {
        Some(text) => start_point::duration(text).context("--timeout")?,
        None => Duration::MAX,
    };
    let change = requested_change(&args)?;

    let mut watched_hosts: FuturesUnordered<_> =
        args.while_resolves.iter().map(|(host, span)| wait_until_vanished(host, *span)).collect();
    let (node, target) = if args.local {
        let OwnNode { id, target, .. } = find_own_node(&args.settings)?;
        (id, target)
    } else {
        (args.node.map(NodeId::new), context::target(global)?)
    };

    let obstacle = RefCell::new("the cluster has not responded".to_owned());
    let drain = Drain { args: &args, change, node, obstacle };
    tokio::select! {
        outcome = timeout(limit, Box::pin(drain.run(&target))) => {
            outcome.unwrap_or_else(|_| Err(drain.timeout_error(limit)))
        }
        Some(host) = watched_hosts.next() => {
            output::note(&format!("{host} no longer exists: not waiting for the other nodes"));
            Ok(())
        }
        () = stop_signal() => {
            Err(Failure::with_code(FAILED, format!("stopped waiting: {}", drain.obstacle.take())))
        }
    }
}

/// The node change that the arguments request.
fn requested_change(args: &DrainArgs) -> anyhow::Result<NodeChange> {
    let until_restart = args.until_restart || args.all;
    let span = match &args.span {
        Some(text) => start_point::duration(text).context("--for")?,
        None if until_restart => SPAN_UNTIL_RESTART,
        None => SPAN,
    };
    if args.dry_run {
        return Ok(NodeChange::CheckStop);
    }
    Ok(NodeChange::Drain { span, until_restart, force: args.force })
}

/// Waits until DNS has denied for `span` that `host` exists. A failure of the resolver is no denial.
async fn wait_until_vanished(host: &str, span: Duration) -> &str {
    let mut last_resolved = Instant::now();
    loop {
        sleep(LOOKUP_PAUSE).await;
        let name = host.to_owned();
        let lookup = tokio::task::spawn_blocking(move || {
            dns_lookup::getaddrinfo(Some(&name), None, None)
                .is_err_and(|error| matches!(error.kind(), NoName | NoData))
        });
        let is_denied = lookup.await.unwrap_or(false);
        if !is_denied {
            last_resolved = Instant::now();
        } else if last_resolved.elapsed() >= span {
            return host;
        }
    }
}

/// Sends every request to one address, so that no advertised name has to resolve.
#[derive(Debug)]
struct Pinned {
    transport: Arc<dyn Transport>,
    address: String,
}

impl Transport for Pinned {
    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Channel>> {
        self.transport.connect(&self.address)
    }
}

/// One run of the command.
struct Drain<'a> {
    args: &'a DrainArgs,
    change: NodeChange,
    /// `None` for all nodes, or for the node that responds.
    node: Option<NodeId>,
    /// What the command is waiting for.
    obstacle: RefCell<String>,
}

impl Drain<'_> {
    async fn run(&self, target: &Target) -> anyhow::Result<()> {
        let args = self.args;
        let Some(admin) = self.connect(target).await? else { return Ok(()) };

        let mut majority_seen_at = Instant::now();
        let mut pause = PAUSE_MIN;
        let mut last_reason = String::new();
        loop {
            let attempt = match admin.describe_cluster().await {
                Ok(cluster) => {
                    if let Some(why) = self.why_useless(&cluster, majority_seen_at) {
                        output::note(&format!("{why}: there is nothing to hand over"));
                        return Ok(());
                    }
                    if !cluster.is_isolated {
                        majority_seen_at = Instant::now();
                    }
                    self.attempt(&admin, &cluster).await
                }
                Err(error) => {
                    // The node may have been removed during the wait, and have closed its port. If
                    // the arguments accept an unreachable node, there is nothing left to drain.
                    let reconnection = self.connect(target).await;
                    if matches!(reconnection, Ok(None)) {
                        return Ok(());
                    }
                    Err(error.into())
                }
            };
            let Err(error) = attempt else { return Ok(()) };

            let cause = error.downcast_ref::<Error>();
            let is_needed = cause.and_then(Error::code) == Some(ErrorCode::NodeNeeded);
            let is_transient = is_needed
                || error.is::<NoMajority>()
                || error.is::<OnlyReplica>()
                || cause.is_some_and(Error::is_unavailable);
            // Use only the code and the message. The full error also names the responding server,
            // which changes between attempts, and is wrong if `Pinned` has redirected the request.
            let why = match cause {
                Some(Error::Server(it)) if is_needed => {
                    format!("QP{} {}", ErrorCode::NodeNeeded.number(), it.message)
                }
                _ => format!("{error:#}"),
            };
            let asks_again = (is_transient && args.wait_until_safe)
                || (error.is::<NoMajority>() && args.if_reachable);
            if is_needed && !asks_again {
                anyhow::bail!("{why}\nwait with --wait-until-safe, or accept that with --force");
            } else if !asks_again {
                return Err(error);
            }

            if why != last_reason {
                output::note(&format!("waiting: {why}"));
                last_reason.clone_from(&why);
            }
            self.obstacle.replace(why);
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause + pause / 32);
        }
    }

    /// Returns `None` if no node responds, and the arguments accept that.
    async fn connect(&self, target: &Target) -> anyhow::Result<Option<Admin>> {
        let mut builder = target.builder(SERVICE).request_timeout(MAJORITY_TIMEOUT);
        if self.args.local {
            let (bootstrap, transport) = builder.prepare().await?;
            let address = bootstrap.addresses().first().context("the node has no address")?;
            builder = builder.transport(Pinned { transport, address: address.clone() });
        }

        match builder.connect().await {
            Err(Error::Connect(failed))
                if self.args.if_reachable && !failed.has_response() && !failed.is_about_tls() =>
            {
                output::note(&format!("nothing was checked: {failed}"));
                Ok(None)
            }
            connected => Ok(Some(connected?.admin())),
        }
    }

    fn node(&self, cluster: &ClusterDescription) -> u64 {
        self.node.map_or(cluster.answering_node, NodeId::get)
    }

    /// Why a drain from a stop hook (`--local` or `--if-reachable`) has nothing to protect.
    fn why_useless(
        &self,
        cluster: &ClusterDescription,
        majority_seen_at: Instant,
    ) -> Option<String> {
        let DrainArgs { local, if_reachable, wait_until_safe, .. } = *self.args;
        if local && let Some(reason) = leaderships::why_useless(cluster, self.node(cluster)) {
            return Some(reason);
        }

        // A stopping node is isolated too, and another node will respond once it has stopped.
        let trusts_first_response = local && !wait_until_safe;
        let is_majority_lost = cluster.is_isolated
            && (trusts_first_response || majority_seen_at.elapsed() > MAJORITY_TIMEOUT);
        if is_majority_lost && (local || if_reachable) {
            return Some(NoMajority.to_string());
        }
        None
    }

    async fn attempt(&self, admin: &Admin, cluster: &ClusterDescription) -> anyhow::Result<()> {
        if cluster.is_isolated {
            let advice = "`quipu doctor` shows which nodes are missing";
            return Err(Failure::with_code(UNAVAILABLE, advice).context(NoMajority));
        }
        if let Some(alias) = &self.args.last_pod {
            surplus::check(cluster, self.node(cluster), alias).await?;
        }

        let DrainArgs { all, dry_run, no_wait, .. } = *self.args;
        let nodes = if all {
            cluster.nodes.iter().map(|it| it.node_id).collect()
        } else {
            vec![self.node(cluster)]
        };
        let mut notes = Vec::new();
        for node in nodes {
            let request_change = || admin.change_node(NodeId::new(node), self.change);
            let mut warnings = request_change().await?;
            if dry_run {
                notes.push(format!("node {node} could stop while the other nodes run"));
            } else if all || no_wait {
                notes.push(format!("node {node} is drained"));
            } else {
                let handover = timeout(HANDOVER_TIMEOUT, self.wait_for_handover(admin, node)).await;
                // Request the drain again, so that the cluster checks once more that the node may
                // stop. Another node may have failed during the handover.
                warnings = request_change().await?;
                let skipped = handover.map_err(|_| self.timeout_error(HANDOVER_TIMEOUT))??;
                notes.push(format!(
                    "node {node} leads no shard that another node could lead: it may be stopped"
                ));
                notes.extend(skipped);
            }
            notes.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
        }

        for note in &notes {
            output::note(note);
        }
        Ok(())
    }

    /// Waits until the leaderships have moved, and describes those that cannot move.
    async fn wait_for_handover(&self, admin: &Admin, node: u64) -> anyhow::Result<Vec<String>> {
        let skipped = RefCell::default();
        let remaining_work = |cluster: &ClusterDescription| {
            let leaderships = RemainingLeaderships::of(cluster, node);
            skipped.replace(leaderships.skipped());
            if leaderships.pending.is_empty() {
                self.obstacle.replace(format!("it is not certain that node {node} leads nothing"));
                return None;
            }
            let message =
                format!("node {node} still leads {}", named("shard", &leaderships.pending));
            self.obstacle.replace(format!("{message}; leadership moves when it stops"));
            Some(Remaining { count: leaderships.pending.len(), message })
        };

        waiting::wait_until_done(|| admin.describe_cluster(), remaining_work)
            .await
            .with_context(|| format!("node {node} may still lead some shards"))?;
        Ok(skipped.take())
    }

    fn timeout_error(&self, limit: Duration) -> anyhow::Error {
        let limit = limit.as_secs_f64();
        let obstacle = self.obstacle.borrow();
        Failure::with_code(UNAVAILABLE, format!("gave up after {limit} s: {obstacle}"))
    }
}

#[derive(Debug, thiserror::Error)]
#[error("no majority of the cluster can be reached")]
struct NoMajority;

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::{Command, Invocation, NodeVerb};

    fn args(arguments: &[&str]) -> Result<DrainArgs, clap::Error> {
        let arguments = ["quipu", "node", "drain"].iter().chain(arguments);
        let Command::Node(NodeVerb::Drain(args)) = Invocation::try_parse_from(arguments)?.command
        else {
            panic!("parsed as another subcommand")
        };
        Ok(args)
    }

    #[test]
    fn a_drain_names_one_node() {
        assert!(args(&["2"]).is_ok());
        assert!(args(&["--local"]).is_ok());
        assert!(args(&[]).is_err(), "which?");
        assert!(args(&["--all"]).is_err(), "it needs --dry-run or --force");
        assert!(args(&["2", "--local"]).is_err(), "a node id and --local are mutually exclusive");
        assert!(
            args(&["2", "--timeout", "1s", "--no-wait"]).is_err(),
            "--timeout and --no-wait are mutually exclusive"
        );
    }

    #[test]
    fn a_drain_has_an_end() {
        let of = |arguments: &[&str]| {
            requested_change(&args(arguments).expect("the arguments are valid"))
                .expect("the duration is valid")
        };
        let until_restart = |span, force| NodeChange::Drain { span, until_restart: true, force };
        assert_eq!(of(&["2"]), NodeChange::drain(SPAN));
        assert_eq!(of(&["--local", "--until-restart"]), until_restart(SPAN_UNTIL_RESTART, false));
        let all = of(&["--all", "--force", "--for", "5m"]);
        assert_eq!(all, until_restart(Duration::from_secs(300), true));
    }
}
