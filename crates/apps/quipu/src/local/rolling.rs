//! `quipu cluster rolling-restart`: restarts one node at a time, so that the cluster stays
//! available.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use quipu_cli::args::{RollingArgs, quoted};
use quipu_cli::exit::{Failure, NOT_FOUND};
use quipu_cli::{connect, output, start_point};
use quipu_client::{Admin, NodeChange, NodeId};
use quipu_insight::doctor::views::Views;
use serde::{Deserialize, Serialize};

use super::layout::{Layout, Node};
use super::{command, existing, now, process, removed};

/// The progress file, next to `cluster.json`, from which the next invocation resumes.
const PROGRESS: &str = "rolling-restart.json";
/// Poll interval.
const INTERVAL: Duration = Duration::from_millis(200);
/// Number of consecutive checks that must succeed, because nodes may not have seen a change yet.
const CONSECUTIVE_OK_MIN: u32 = 2;

/// The remaining work. It is stored on disk, so that another invocation can resume.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Progress {
    /// The nodes still to restart, in order. The first may be partly done.
    left: Vec<u64>,
}

/// Restarts the nodes.
pub(crate) async fn restart(args: &RollingArgs) -> anyhow::Result<()> {
    let layout = existing(&args.dir)?;
    let wait = start_point::duration(&args.timeout).context("--timeout")?;
    let path = layout.dir.join(PROGRESS);
    removed::record(&layout).await?;

    let mut left = begin(&layout, args, &path)?;
    let count = left.len();
    let restarter = Restarter { admin: admin(&layout, wait).await?, layout: &layout, wait };

    while let Some(id) = left.first().copied() {
        let node = restarter.node(id)?;
        let place = count - left.len() + 1;
        let say = |message: &str| output::note(&format!("[{place}/{count}] node {id}: {message}"));
        let restarted = restarter.restart(node, &say).await;
        restarted.map_err(|error| stopped(&layout, node, &left, args, &error))?;
        left.remove(0);
        note_done(&path, id)?;
    }

    output::note("every node is back, healthy and up to date");
    Ok(())
}

/// The nodes to restart: the nodes given as arguments, else the nodes that an interrupted
/// invocation did not finish, else all nodes.
fn begin(layout: &Layout, args: &RollingArgs, path: &Path) -> anyhow::Result<Vec<u64>> {
    let all: Vec<u64> = layout.members().map(|node| node.id).collect();
    if let Some(unknown) = args.nodes.iter().find(|node| !all.contains(node)) {
        let message = format!("{} has no node {unknown}", layout.dir.display());
        return Err(Failure::with_code(NOT_FOUND, message));
    }
    if !args.nodes.is_empty() {
        return Ok(args.nodes.clone());
    }

    let before = if args.start_over { None } else { load(path)? };
    let left = before.map(|before| before.left).unwrap_or_default();
    let left: Vec<u64> = left.into_iter().filter(|node| all.contains(node)).collect();
    let Some(first) = left.first() else {
        save(path, &Progress { left: all.clone() })?;
        return Ok(all);
    };

    save(path, &Progress { left: left.clone() })?;
    output::note(&format!(
        "resuming with node {first}, where the previous run stopped; to restart all nodes, pass --start-over"
    ));
    Ok(left)
}

/// Records that a node is done, so that a later invocation skips it.
fn note_done(path: &Path, node: u64) -> anyhow::Result<()> {
    let Some(mut progress) = load(path)? else { return Ok(()) };
    progress.left.retain(|left| *left != node);
    if progress.left.is_empty() {
        return std::fs::remove_file(path).with_context(|| format!("remove {}", path.display()));
    }
    save(path, &progress)
}

fn load(path: &Path) -> anyhow::Result<Option<Progress>> {
    match std::fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .with_context(|| format!("read {}; remove it to start over", path.display()))
            .map(Some),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error).with_context(|| format!("read {}", path.display())),
    }
}

fn save(path: &Path, progress: &Progress) -> anyhow::Result<()> {
    let text = serde_json::to_vec_pretty(progress)?;
    quipu_disk::write_atomic(quipu_disk::real().as_ref(), path, &text)
        .with_context(|| format!("write {}", path.display()))
}

/// Connects to the cluster. One node may be missing, because an earlier invocation may have left it
/// stopped.
async fn admin(layout: &Layout, wait: Duration) -> anyhow::Result<Admin> {
    if layout.nodes.iter().all(|node| process::find(node).is_none()) {
        let start = command(&format!("up --nodes {}", layout.nodes.len()), &layout.dir);
        bail!("no node of {} is running: start them with `{start}`", layout.dir.display());
    }
    let target = layout.context().target();
    until("the cluster to respond", wait, async || Ok(connect::to(&target).await?.admin())).await
}

/// The error that tells the user where the restart stopped and how to resume.
fn stopped(
    layout: &Layout,
    node: &Node,
    left: &[u64],
    args: &RollingArgs,
    error: &anyhow::Error,
) -> anyhow::Error {
    let named: Vec<String> = left.iter().map(u64::to_string).collect();
    let flags: String = named.iter().map(|node| format!(" --node {node}")).collect();
    anyhow::anyhow!(
        "node {id}: {error:#}\nstopped here; nodes {} remain, the others are done or were not \
         touched. Check {}; once the cause is fixed, resume with: quipu cluster rolling-restart \
         --dir {} --timeout {}{}. If node {id} is drained, the drain ends automatically, or with \
         `quipu --servers {} node undrain {id}`",
        named.join(", "),
        node.log().display(),
        quoted(&layout.dir.to_string_lossy()),
        quoted(&args.timeout),
        if args.nodes.is_empty() { "" } else { &flags },
        layout.context().target().servers,
        id = node.id
    )
}

/// Restarts the nodes of a local cluster.
struct Restarter<'a> {
    admin: Admin,
    layout: &'a Layout,
    /// Timeout of each step.
    wait: Duration,
}

impl Restarter<'_> {
    fn node(&self, id: u64) -> anyhow::Result<&Node> {
        let node = self.layout.nodes.iter().find(|node| node.id == id);
        node.with_context(|| format!("{} has no node {id}", self.layout.dir.display()))
    }

    /// Restarts one node: drains, stops and starts it, waits until it has caught up, and activates
    /// it again.
    async fn restart(&self, node: &Node, say: &dyn Fn(&str)) -> anyhow::Result<()> {
        let others: Vec<&Node> = self.layout.members().filter(|it| it.id != node.id).collect();
        for other in &others {
            let id = other.id;
            ensure!(
                process::find(other).is_some(),
                "node {id} is not running: stopping this node too might leave too few nodes. \
                 Start it: {}",
                command(&format!("start {id}"), &self.layout.dir)
            );
        }

        if process::find(node).is_some() {
            if !others.is_empty() {
                say("draining");
                self.drain(node.id).await?;
            }
            say("stopping");
            self.stop(node).await?;
        }

        say("starting");
        process::start(node)?;
        say("catching up");
        let mut target = None;
        until("it to be healthy and caught up", self.wait, async || {
            ensure_runs(node)?;
            self.is_back(node.id, &mut target).await
        })
        .await?;

        if !others.is_empty() {
            self.admin.change_node(NodeId::new(node.id), NodeChange::Activate).await?;
        }
        say("back");
        Ok(())
    }

    async fn drain(&self, node: u64) -> anyhow::Result<()> {
        // The drain expires automatically in case the node is never activated again.
        let span = (4 * self.wait).max(Duration::from_secs(60));
        let warnings = until("the other nodes to do without it", self.wait, async || {
            Ok(self.admin.change_node(NodeId::new(node), NodeChange::drain(span)).await?)
        });
        for warning in warnings.await? {
            output::note(&format!("warning: {warning}"));
        }

        until("its leaderships to move", self.wait, async || {
            let cluster = self.admin.describe_cluster().await?;
            let leads = cluster.shards.iter();
            // A shard with one replica has no other possible leader.
            let leads = leads.filter(|it| it.leader == Some(node) && it.replicas.len() > 1).count();
            ensure!(leads == 0, "it still leads {leads} shards");
            ensure!(
                cluster.shards.iter().all(|it| it.leader.is_some()),
                "an election is in progress"
            );
            Ok(())
        })
        .await
    }

    async fn stop(&self, node: &Node) -> anyhow::Result<()> {
        process::terminate(node)?;
        until("it to stop", self.wait, async || {
            let pid = process::find(node);
            ensure!(
                pid.is_none(),
                "process {} is still running; it can be killed with `{}`",
                pid.unwrap_or_default(),
                command(&format!("kill {}", node.id), &self.layout.dir)
            );
            Ok(())
        })
        .await
    }

    /// Checks that the node reports the cluster as healthy, and has every entry that was committed
    /// when it first responded.
    async fn is_back(&self, node: u64, target: &mut Target) -> anyhow::Result<()> {
        let views = Views::collect(&self.admin).await?;
        let Some(own) = views.responses.get(&node) else {
            bail!("{}", views.silent.get(&node).map_or("it is not known yet", String::as_str));
        };
        ensure!(own.cluster.is_healthy, "{}", own.cluster.problems.join("; "));
        ensure!(views.is_seen_alive(node), "the other nodes do not see it as alive yet");

        let committed = target.get_or_insert_with(|| views.committed());
        let behind = views.behind(node, committed).unwrap_or_default();
        ensure!(behind.is_empty(), "it lacks {}", describe_lag(&behind));
        Ok(())
    }
}

/// The committed index of each shard's leader at the first check.
type Target = Option<BTreeMap<u32, u64>>;

fn describe_lag(behind: &BTreeMap<u32, u64>) -> String {
    let told = behind.iter().map(|(shard, lacks)| format!("{lacks} entries of shard {shard}"));
    told.collect::<Vec<_>>().join(", ")
}

fn ensure_runs(node: &Node) -> anyhow::Result<()> {
    if process::find(node).is_some() {
        return Ok(());
    }
    Err(NodeExited(format!("its process exited; the end of its log:\n{}", node.log_tail())).into())
}

/// The node's process has exited. This failure is permanent, so it ends the wait.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct NodeExited(String);

/// Polls until the check succeeds several times in a row, for at most `wait`.
async fn until<T>(
    what: &str,
    wait: Duration,
    mut look: impl AsyncFnMut() -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let begun: Instant = now();
    let mut clear = 0;
    loop {
        match look().await {
            Ok(seen) => {
                clear += 1;
                if clear >= CONSECUTIVE_OK_MIN {
                    return Ok(seen);
                }
            }
            Err(error) if error.is::<NodeExited>() => return Err(error),
            Err(error) => {
                clear = 0;
                if begun.elapsed() > wait {
                    return Err(error.context(format!("waited {wait:?} for {what}")));
                }
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(nodes: &[u64], start_over: bool) -> RollingArgs {
        let dir = std::path::PathBuf::new();
        let timeout = "1m".to_owned();
        RollingArgs { dir, nodes: nodes.to_vec(), start_over, timeout }
    }

    fn left(layout: &Layout, nodes: &[u64], start_over: bool) -> Vec<u64> {
        let path = layout.dir.join(PROGRESS);
        begin(layout, &args(nodes, start_over), &path).expect("the nodes belong to the cluster")
    }

    #[test]
    fn a_restart_resumes_where_the_previous_one_stopped() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let layout =
            Layout::create(dir.path(), 3, None, false, &[]).expect("the layout can be created");
        let path = layout.dir.join(PROGRESS);
        assert_eq!(left(&layout, &[], false), [1, 2, 3]);
        note_done(&path, 1).expect("noted");
        assert_eq!(left(&layout, &[], false), [2, 3]);
        assert_eq!(left(&layout, &[3], false), [3], "only the named node is restarted");
        note_done(&path, 3).expect("noted");
        assert_eq!(
            left(&layout, &[], false),
            [2],
            "a node that was restarted by name is skipped when resuming"
        );
        assert_eq!(left(&layout, &[], true), [1, 2, 3], "anew");
        for node in [1, 2, 3, 3] {
            note_done(&path, node).expect("noted");
        }
        assert!(!path.exists());
        let unknown = begin(&layout, &args(&[4], false), &path).expect_err("no such node");
        assert!(unknown.to_string().ends_with("has no node 4"), "{unknown}");
        std::fs::write(&path, "{").expect("write");
        let damaged = begin(&layout, &args(&[], false), &path).expect_err("damaged");
        assert!(damaged.to_string().contains("remove it to start over"), "{damaged}");
    }

    #[test]
    fn a_removed_node_is_not_restarted() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let layout =
            Layout::create(dir.path(), 3, None, false, &[]).expect("the layout can be created");
        assert_eq!(left(&layout, &[], false), [1, 2, 3]);
        std::fs::write(layout.nodes[1].removed_file(), "").expect("write");
        assert_eq!(left(&layout, &[], false), [1, 3], "when resuming");
        assert_eq!(left(&layout, &[], true), [1, 3]);
        let refused = process::start(&layout.nodes[1]).expect_err("it was removed");
        assert!(refused.to_string().contains("was removed"), "{refused}");
    }

    #[tokio::test]
    async fn a_check_must_pass_several_times_and_a_dead_node_ends_the_wait() {
        let mut looks = [true, false, true, true].into_iter();
        let mut taken = 0;
        let seen = until("it", Duration::from_secs(60), async || {
            taken += 1;
            ensure!(looks.next().expect("no more polls than expected"), "not yet");
            Ok(7)
        });
        assert_eq!(seen.await.expect("the check eventually succeeds"), 7);
        assert_eq!(taken, 4);
        let gone = until::<()>("it", Duration::from_secs(60), async || {
            Err(NodeExited("its process exited".to_owned()).into())
        });
        assert_eq!(gone.await.expect_err("gone").to_string(), "its process exited");
        let late = until::<()>("it", Duration::ZERO, async || bail!("not yet"));
        let late = format!("{:#}", late.await.expect_err("late"));
        assert_eq!(late, "waited 0ns for it: not yet");
    }
}
