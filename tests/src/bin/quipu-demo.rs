//! The demonstration: `cargo xtask demo`.
//!
//! Starts three real processes and publishes the file lists of this machine's packages. Kills the
//! leader halfway through and restarts it, then reads everything back and reports what was lost
//! (nothing). Then kills a node again, while a saga is being undone.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use bytes::Bytes;
use indicatif::{ProgressBar, ProgressStyle};
use quipu_client::{Client, NewTopic};
use quipu_events::Bus;
use quipu_testkit::{Cluster, ClusterOptions, Ledger};
use quipu_workflow::{Flow, FlowEvent, FlowState, Nack, State, Task};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, oneshot};

const TOPIC: &str = "packages.files";
const PARTITIONS: u32 = 6;
/// Debian keeps the names of all installed files here.
const SOURCE: &str = "/var/lib/dpkg/info";
const RECORDS_MIN: usize = 100_000;
const ORDER: &str = "
flow: order
steps:
  - {id: stock, action: reserve_stock, compensation: release_stock}
  - {id: card, action: charge_card, compensation: refund_card}
  - {id: parcel, action: ship}
";
/// The effects that the saga must have, in their order.
const EFFECTS: [&str; 4] = ["reserve_stock", "charge_card", "refund_card", "release_stock"];
const NO_CARRIER: &str = "no carrier delivers to this address";
const SAGA_WAIT: Duration = Duration::from_secs(120);

fn main() -> Result<()> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(demo())
}

async fn demo() -> Result<()> {
    // Without these handlers, a signal would end the process before it deletes the nodes' data.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut stopped = pin!(async {
        tokio::select! {
            _ = interrupt.recv() => anyhow!("interrupted"),
            _ = terminate.recv() => anyhow!("terminated"),
        }
    });
    say("starting three nodes (real processes, real disks, flushed before acknowledged)");
    let options =
        ClusterOptions { dir: keep_dir(), has_small_journal: false, ..ClusterOptions::default() };
    let mut cluster = tokio::select! {
        biased;
        error = &mut stopped => return Err(error),
        cluster = Cluster::start_with(options) => cluster?,
    };
    for node in cluster.nodes() {
        say(&format!(
            "  node {}   clients {}   process {}",
            node.id(),
            node.client_address(),
            node.pid().context("the node is not running")?
        ));
    }
    let ended = tokio::select! {
        biased;
        error = stopped => Err(error),
        // After a failure, dropping the cluster prints the nodes' logs.
        shown = show(&mut cluster) => Ok(shown?),
    };
    cluster.end();
    say(&keep_dir().map_or_else(
        || "stopped the nodes and deleted their data".to_owned(),
        |dir| format!("stopped the nodes; their data and logs are in {}", dir.display()),
    ));
    ended
}

async fn show(cluster: &mut Cluster) -> Result<()> {
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(PARTITIONS)).await?;
    publish_through_a_kill(cluster, &client).await?;
    Box::pin(undo_through_a_kill(cluster, &client)).await
}

/// `--keep DIR` keeps the nodes' directories.
fn keep_dir() -> Option<PathBuf> {
    let mut words = std::env::args().skip(1);
    words.find(|word| word == "--keep").and_then(|_| words.next()).map(PathBuf::from)
}

async fn publish_through_a_kill(cluster: &mut Cluster, client: &Client) -> Result<()> {
    let lines = lines()?;
    let count = lines.len();
    say(&format!(
        "publishing {count} lines of {SOURCE} to {TOPIC}, {PARTITIONS} partitions, acks quorum"
    ));
    let ledger = Arc::new(Ledger::new(TOPIC, lines));
    let bar = progress_bar(u64::try_from(count)?);
    let producer = client.producer().build()?;
    let (settled, mut acknowledged) = mpsc::channel::<(Instant, Option<u32>)>(count);
    let publishing = tokio::spawn({
        let ledger = Arc::clone(&ledger);
        async move {
            let mut settling = tokio::task::JoinSet::new();
            for _ in 0..count {
                let (number, record) = ledger.record();
                let delivery = producer.enqueue(record).await?;
                let (ledger, settled) = (Arc::clone(&ledger), settled.clone());
                settling.spawn(async move {
                    let partition = ledger.settle(number, delivery).await;
                    // The receiver lives until every sender is dropped.
                    let _ = settled.send((Instant::now(), partition)).await;
                });
                while settling.try_join_next().is_some() {}
            }
            producer.flush().await?;
            while settling.join_next().await.is_some() {}
            producer.close(Duration::from_secs(10)).await?;
            anyhow::Ok(())
        }
    });
    let begun = Instant::now();
    let mut outage: Option<Outage> = None;
    let mut done = 0;
    while let Some((at, partition)) = acknowledged.recv().await {
        done += 1;
        bar.inc(1);
        if let (Some(outage), Some(partition)) = (&mut outage, partition) {
            outage.acknowledged(partition, at);
        }
        if done == count / 2 {
            let (leader, led) = leader(client).await?;
            cluster.node(leader).kill()?;
            outage = Some(Outage::begins(leader, &led));
            let killed = format!("  kill -9 of node {leader}, leader of partitions {led:?}");
            // The bar's own `println` prints nothing if the output is not a terminal.
            bar.suspend(|| say(&format!("{killed}, after {done} records")));
        }
        if done == count / 4 * 3
            && let Some(outage) = &outage
        {
            cluster.node(outage.node).start()?;
            bar.suspend(|| say(&format!("  node {} starts again", outage.node)));
        }
    }
    publishing.await??;
    bar.finish_and_clear();
    let elapsed = begun.elapsed();
    cluster.wait_healthy().await?;
    say("reading everything back");
    let verdict = ledger.compare(client).await?;
    let failed = ledger.failed();
    let failover = outage.context("the leader was never killed")?.longest;
    let mut report = String::new();
    writeln!(report, "VERDICT")?;
    writeln!(report, "  acknowledged   {}", verdict.acked)?;
    writeln!(report, "  read           {}", verdict.read)?;
    writeln!(report, "  missing        {}", verdict.missing)?;
    writeln!(report, "  duplicated     {}", verdict.duplicated)?;
    writeln!(report, "  not accepted   {}", failed.len())?;
    writeln!(report, "  failover       {failover:.2?}, of the slowest partition the node led")?;
    write!(report, "  time           {elapsed:.1?}")?;
    say(&report);
    ensure!(verdict.difference.is_none(), "FAILED: {}", verdict.difference.unwrap_or_default());
    ensure!(failed.is_empty(), "the first record that was not accepted: {}", failed[0]);
    ensure!(verdict.acked == u64::try_from(count)?, "not every record was acknowledged");
    say("passed: every acknowledged record was read back exactly once");
    Ok(())
}

/// How long the partitions of a killed node went without acknowledgement.
struct Outage {
    node: u64,
    /// The time of the last acknowledgement for each partition that the node led. Initially, the
    /// time of the kill.
    last: BTreeMap<u32, Instant>,
    longest: Duration,
}

impl Outage {
    fn begins(node: u64, led: &[u32]) -> Self {
        let now = Instant::now();
        Self { node, last: led.iter().map(|led| (*led, now)).collect(), longest: Duration::ZERO }
    }

    fn acknowledged(&mut self, partition: u32, at: Instant) {
        if let Some(last) = self.last.get_mut(&partition) {
            self.longest = self.longest.max(at.saturating_duration_since(*last));
            *last = at.max(*last);
        }
    }
}

/// Returns a leader node and the partitions that it leads.
async fn leader(client: &Client) -> Result<(u64, Vec<u32>)> {
    let topic = client.admin().describe_topic(TOPIC).await?;
    let found = topic.partitions.iter().find_map(|partition| partition.leader);
    let leader = found.context("no leader")?;
    let led = topic.partitions.iter().filter(|partition| partition.leader == Some(leader));
    Ok((leader, led.map(|partition| partition.index).collect()))
}

/// Runs an order whose last step fails, and kills a node after the first compensation has had its
/// effect, but before its result is stored.
async fn undo_through_a_kill(cluster: &mut Cluster, client: &Client) -> Result<()> {
    say("\nstarting a saga: reserve_stock, charge_card, ship");
    let flow = Flow::new(&Bus::new(client.clone()), "order");
    flow.apply(ORDER).await?;
    let (sender, mut calls) = mpsc::channel::<Call>(1);
    let actions = EFFECTS.into_iter().chain(["ship"]);
    let worker = actions.fold(flow.worker().state(sender), |it, name| it.action(name, forward));
    let worker = worker.start();
    let id = flow.start("a lamp").key("4711").await?;
    let (mut keys, mut effects) = (BTreeSet::new(), Vec::new());
    let mut finished = Box::pin(tokio::time::timeout(SAGA_WAIT, flow.finished(&id)));
    let instance = loop {
        let (Task { action, effect_key, undo, .. }, result) = tokio::select! {
            instance = &mut finished => break instance.context("the saga has not finished")??,
            Some(call) = calls.recv() => call,
        };
        if action == "ship" {
            say(&format!("  failed   {action}: {NO_CARRIER}"));
            let _ = result.send(Err(Nack::dead_letter(NO_CARRIER)));
            continue;
        }
        // An action may run again after a crash. A real target recognises that by its key too.
        if keys.insert(effect_key) {
            say(&format!("  {}     {action}", if undo.is_some() { "undo" } else { "done" }));
            if action == "refund_card" {
                let node = leader_of(client, &flow, "4711").await?;
                cluster.node(node).kill()?;
                say(&format!("  kill -9 of node {node}, leader of the saga's partition"));
            }
            effects.push(action);
        } else {
            say(&format!("  again    {action}, which has no effect"));
        }
        let _ = result.send(Ok(()));
    };
    worker.stop().await?;
    let history = instance.history.iter().map(|it| &it.event);
    let undone = history.filter(|it| matches!(it, FlowEvent::StepCompensated { .. }));
    let undone = Vec::from_iter(undone.filter_map(FlowEvent::step));
    ensure!(instance.state == FlowState::Compensated, "FAILED: {id} is {}", instance.state);
    ensure!(undone == ["card", "stock"], "FAILED: the history has the compensations {undone:?}");
    ensure!(effects == EFFECTS, "FAILED: the effects were {effects:?}");
    say(&format!("passed: {id} is {}, in reverse order and each effect once", instance.state));
    Ok(())
}

/// A task, and the channel for its result.
type Call = (Task, oneshot::Sender<Result<(), Nack>>);

/// Passes a task to the function that owns the cluster, and waits for its result.
async fn forward(task: Task, State(calls): State<mpsc::Sender<Call>>) -> Result<(), Nack> {
    let (sender, result) = oneshot::channel();
    calls.send((task, sender)).await.map_err(|_| "the demonstration has ended")?;
    result.await?
}

/// The node that leads the partition with the history of an instance.
async fn leader_of(client: &Client, flow: &Flow, key: &str) -> Result<u64> {
    let last = client.streams().last(flow.store(), key).await?.events.pop();
    let index = last.context("the saga has no history")?.partition;
    let partitions = client.admin().describe_topic(flow.store()).await?.partitions;
    partitions.iter().find(|it| it.index == index).and_then(|it| it.leader).context("no leader")
}

/// Returns the lines of all file lists, followed by those of the checksum lists if more are needed.
fn lines() -> Result<Vec<Bytes>> {
    let mut found = Vec::new();
    for ending in ["list", "md5sums"] {
        let mut paths: Vec<PathBuf> = std::fs::read_dir(SOURCE)
            .with_context(|| format!("read {SOURCE}"))?
            .map(|entry| Ok(entry?.path()))
            .collect::<Result<_>>()?;
        paths.retain(|path| path.extension().is_some_and(|found| found == ending));
        paths.sort();
        for path in paths {
            let text = Bytes::from(std::fs::read(&path)?);
            let lines = text.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            found.extend(lines.map(|line| text.slice_ref(line)));
        }
        if found.len() >= RECORDS_MIN {
            return Ok(found);
        }
    }
    ensure!(!found.is_empty(), "{SOURCE} has no file lists");
    Ok(found)
}

fn progress_bar(count: u64) -> ProgressBar {
    let style = ProgressStyle::with_template("  {bar:40} {pos}/{len}  {elapsed}")
        .expect("the template is valid");
    ProgressBar::new(count).with_style(style)
}

fn say(text: &str) {
    println!("{text}");
}
