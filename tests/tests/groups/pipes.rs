//! A pipe copies each record exactly once, whatever happens to a step, its process or its coordinator.

use std::future::poll_fn;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{
    Client, ConsumerBuilder, ErrorCode, NewRecord, NewTopic, Pipe, PipeOutput, Record, Start,
    StepError, TransactionState,
};
use quipu_testkit::{Cluster, SharedCluster, read_all, signal, until};
use tokio::process::{Child, Command};

use crate::groups::harness::WAIT;

/// The variable with the servers and the transactional id of a copier's process.
const SETTINGS: &str = "QUIPU_TEST_COPIER";

type Handled = Result<(), Box<dyn std::error::Error + Send + Sync>>;

/// A topic of numbers, which a group copies to two other topics.
struct Scene {
    client: Client,
    topic: String,
    group: String,
    published: AtomicU64,
}

impl Scene {
    async fn new(client: Client, topic: &str, group: &str) -> Result<Self> {
        for name in [topic.to_owned(), format!("{topic}.a"), format!("{topic}.b")] {
            client.admin().create_topic(NewTopic::new(name).partitions(4)).await?;
        }
        Ok(Self { client, topic: topic.to_owned(), group: group.to_owned(), published: 0.into() })
    }

    async fn on(cluster: &SharedCluster) -> Result<Self> {
        Self::new(cluster.client().await?, cluster.topic(), cluster.group()).await
    }

    fn subscription(&self) -> ConsumerBuilder {
        self.client.subscribe([&self.topic]).group(self.group.as_str())
    }

    /// Publishes the next number in each partition.
    async fn publish(&self) -> Result<()> {
        let publish = |partition| {
            let number = self.published.fetch_add(1, Ordering::Relaxed).to_string();
            self.client.publish(NewRecord::new(self.topic.as_str(), number).partition(partition))
        };
        Ok(futures::future::try_join_all((0..4).map(publish)).await.map(drop)?)
    }

    /// Waits until the group has stored positions above everything that is published by now.
    async fn caught_up(&self) -> Result<()> {
        let ends = self.client.reader(&self.topic).from(Start::Latest).find_starts().await?;
        until("the group's positions", WAIT, async || {
            let stored = self.client.admin().fetch_offsets(&self.group).await?;
            let reached = stored.iter().filter(|(at, it)| it.offset >= ends[&at.partition]);
            ensure!(reached.count() == ends.len(), "{stored:?} is below {ends:?}");
            Ok(())
        })
        .await
    }

    /// Runs a pipe until the group has caught up. No step may fail.
    async fn drain(&self, pipe: &mut Pipe) -> Result<()> {
        loop {
            if pipe.step(100, copy).await? == 0 {
                let partitions = self.client.admin().describe_group(&self.group).await?.partitions;
                if partitions.iter().all(|it| it.lag == Some(0)) {
                    return Ok(());
                }
            }
        }
    }

    async fn check_copies(&self) -> Result<()> {
        self.caught_up().await?;
        let expected = Vec::from_iter(0..self.published.load(Ordering::Relaxed));
        for copy in ["a", "b"] {
            // A commit can reach the group before a partition.
            until("each number once", WAIT, async || {
                let mut numbers: Vec<u64> = Vec::new();
                for record in read_all(&self.client, &format!("{}.{copy}", self.topic)).await? {
                    numbers.push(str::from_utf8(&record.value.unwrap_or_default())?.parse()?);
                }
                numbers.sort_unstable();
                ensure!(numbers == expected, "{numbers:?} instead of {}", expected.len());
                Ok(())
            })
            .await?;
        }
        Ok(())
    }
}

/// Writes each record to one topic by key, and to another without a key.
async fn copy(records: Vec<Record>, out: &mut PipeOutput) -> Handled {
    for Record { topic, value, .. } in records {
        let value = value.unwrap_or_default();
        out.enqueue(NewRecord::new(format!("{topic}.a"), value.clone()).key(value.clone())).await?;
        out.enqueue(NewRecord::new(format!("{topic}.b"), value)).await?;
    }
    Ok(())
}

/// Runs steps until one has had events, or has failed.
async fn step_with(
    pipe: &mut Pipe,
    handler: impl AsyncFn(Vec<Record>, &mut PipeOutput) -> Handled,
) -> Result<(), StepError> {
    while pipe.step(100, &handler).await? == 0 {}
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_that_fails_or_is_dropped_at_any_point_takes_effect_once() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let scene = Scene::on(&cluster).await?;
    let mut pipe = scene.subscription().transactional(cluster.group()).await?;
    scene.publish().await?;
    let failed = step_with(&mut pipe, async |records, out| {
        copy(records, out).await?;
        Err("no exchange rate".into())
    });
    let failed = failed.await;
    ensure!(matches!(failed, Err(StepError::Handler(_))), "{failed:?}");
    // The step cannot commit between two polls, so the abort comes first.
    let (admin, mut step) = (scene.client.admin(), Box::pin(step_with(&mut pipe, copy)));
    while admin.abort_transaction(cluster.group()).await.is_err() {
        ensure!(futures::poll!(&mut step).is_pending(), "the step has ended");
    }
    let Err(StepError::Failed(error)) = step.await else { bail!("it is not aborted") };
    ensure!(error.code() == Some(ErrorCode::NotInTransaction), "{error}");
    // Drops a step after its handler and 1, 2, 3… further polls, until one is complete by then.
    for polls in 1.. {
        scene.publish().await?;
        let (is_handled, mut left) = (AtomicBool::new(false), polls);
        let mut step = Box::pin(step_with(&mut pipe, async |records, out| {
            copy(records, out).await.inspect(|()| is_handled.store(true, Ordering::Relaxed))
        }));
        let ended = poll_fn(|context| {
            let polled = step.as_mut().poll(context).map(Some);
            left -= u32::from(is_handled.load(Ordering::Relaxed));
            if left == 0 && polled.is_pending() { Poll::Ready(None) } else { polled }
        });
        if ended.await.transpose()?.is_some() && polls > 8 {
            break;
        }
    }
    scene.drain(&mut pipe).await?;
    // Neither of them may store the positions of the events that it has taken.
    for is_dropped in [false, true] {
        scene.publish().await?;
        let handled = tokio::sync::Notify::new();
        let stuck = step_with(&mut pipe, async |_, _| {
            handled.notify_one();
            std::future::pending().await
        });
        tokio::select! { () = handled.notified() => {}, ended = stuck => bail!("{ended:?}") }
        if is_dropped {
            drop(pipe);
        } else {
            pipe.shutdown().await?;
        }
        pipe = scene.subscription().transactional(cluster.group()).await?;
    }
    scene.drain(&mut pipe).await?;
    scene.check_copies().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_keeps_a_revoked_partition_and_fails_for_a_lost_one() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (scene, group) = (Scene::on(&cluster).await?, cluster.group());
    let admin = scene.client.admin();
    let mut pipe = scene.subscription().transactional(group).await?;
    scene.publish().await?;
    // The member rejoins and gets the same partitions, but its step is from before the reset.
    let lost = step_with(&mut pipe, async |records, out| {
        admin.fence_and_reset_offsets(group, (0..4).map(|at| (cluster.topic(), at, 0))).await?;
        copy(records, out).await
    });
    let lost = lost.await;
    ensure!(matches!(lost, Err(StepError::Failed(_))), "{lost:?}");

    let second = tokio::sync::OnceCell::new();
    let revoked = async |records: Vec<Record>, out: &mut PipeOutput| -> Handled {
        // Only a step with an event of each partition is sure to have one that is revoked.
        if records.len() < 4 {
            return Err("not all partitions".into());
        }
        second.set(scene.subscription().transactional(format!("{group}-2")).await?)?;
        until("a revocation", WAIT, async || {
            let members = admin.describe_group(group).await?.members;
            ensure!(members.iter().any(|it| !it.revoking.is_empty()), "{members:?}");
            Ok(())
        })
        .await?;
        copy(records, out).await
    };
    while let Err(error) = step_with(&mut pipe, &revoked).await {
        ensure!(!second.initialized(), error);
    }
    let mut second = second.into_inner().context("the handler has run")?;
    scene.publish().await?;
    tokio::try_join!(scene.drain(&mut pipe), scene.drain(&mut second))?;
    scene.check_copies().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replaced_pipe_leaves_its_group_and_a_rejected_start_replaces_none() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let (scene, id) = (Scene::on(&cluster).await?, cluster.group());
    let mut old = scene.subscription().transactional(id).await?;
    for (id, seconds, code) in [
        ("", 60, ErrorCode::InvalidTransaction),
        (id, 0, ErrorCode::InvalidTransactionTimeout),
        (id, 3_601, ErrorCode::InvalidTransactionTimeout),
    ] {
        let timeout = Duration::from_secs(seconds);
        let refused = scene.subscription().transaction_timeout(timeout).transactional(id).await;
        ensure!(refused.as_ref().is_err_and(|it| it.code() == Some(code)), "{refused:?}");
    }
    scene.publish().await?;
    step_with(&mut old, copy).await?;
    let mut new = scene.subscription().transactional(id).await?;
    scene.publish().await?;
    for _ in 0..2 {
        let Err(StepError::Closed(error)) = step_with(&mut old, copy).await else { bail!("open") };
        ensure!(error.code() == Some(ErrorCode::ProducerFenced), "{error}");
    }
    ensure!(scene.client.admin().describe_group(id).await?.members.len() == 1);
    scene.drain(&mut new).await?;
    scene.check_copies().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_partition_that_cannot_be_read_fails_every_step() -> Result<()> {
    let cluster = SharedCluster::join().await?;
    let scene = Scene::on(&cluster).await?;
    let subscription = scene.subscription().start_at(quipu_client::StartAt::None);
    let mut pipe = subscription.transactional(cluster.group()).await?;
    // More often than there are partitions.
    for _ in 0..6 {
        let step = tokio::time::timeout(WAIT, step_with(&mut pipe, copy)).await?;
        ensure!(
            matches!(step, Err(StepError::Failed(quipu_client::Error::NoPosition(_)))),
            "{step:?}"
        );
    }
    Ok(())
}

fn start_copier(cluster: &Cluster, id: &str) -> Result<Child> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["--exact", "groups::pipes::copier", "--ignored", "--nocapture"]);
    command.env(SETTINGS, format!("{} {id}", cluster.url()));
    Ok(command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?)
}

/// Not a real test: this is the entry point of a copier's process. It prints its final error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "other tests start it as a process of its own"]
async fn copier() -> Result<()> {
    let Ok(settings) = std::env::var(SETTINGS) else { return Ok(()) };
    let (servers, id) = settings.split_once(' ').context("no id")?;
    let client = Client::builder(servers).service("copier").connect().await?;
    let subscription = client.subscribe(["fees"]).group("billing");
    let mut pipe = subscription.session_timeout(Duration::from_secs(6)).transactional(id).await?;
    // A service runs a pipe in a task, so its steps must be `Send`.
    let copying = tokio::spawn(async move {
        loop {
            let step = pipe.step(50, async |records, out| copy(records, out).await);
            if let Err(StepError::Closed(error)) = step.await {
                return error;
            }
        }
    });
    let error = format!("{}\n", copying.await?);
    Ok(std::io::Write::write_all(&mut std::io::stdout(), error.as_bytes())?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_record_is_copied_once_while_copiers_and_their_coordinator_are_killed() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let scene = Scene::new(cluster.client().await?, "fees", "billing").await?;
    let (admin, is_over) = (scene.client.admin(), AtomicBool::new(false));
    let in_transaction = async |id: &str| {
        until(id, WAIT, async || {
            let all = admin.list_transactions().await?;
            all.iter()
                .find(|it| it.id == id && it.state() == TransactionState::Open)
                .map(drop)
                .context("none is open")
        })
        .await
    };
    let publishing = async {
        while !is_over.load(Ordering::Relaxed) {
            scene.publish().await?;
        }
        anyhow::Ok(())
    };
    let faults = async {
        // The first id has the coordinator of the group.
        let mut first = start_copier(&cluster, "billing")?;
        let mut second = start_copier(&cluster, "billing-2")?;
        in_transaction("billing-2").await?;
        let coordinator = admin.describe_group("billing").await?.coordinator;
        in_transaction("billing").await?;
        cluster.node(coordinator).kill()?;
        scene.caught_up().await?;
        cluster.node(coordinator).start()?;

        in_transaction("billing-2").await?;
        second.kill().await?;
        in_transaction("billing").await?;
        let paused = first.id().context("the copier has exited")?;
        signal::pause(paused)?;
        let others = [start_copier(&cluster, "billing")?, start_copier(&cluster, "billing-2")?];
        scene.caught_up().await?;
        signal::resume(paused)?;
        tokio::time::timeout(WAIT, first.wait()).await.context("it is not fenced")??;
        let printed = String::from_utf8(first.wait_with_output().await?.stdout)?;
        ensure!(printed.contains(&ErrorCode::ProducerFenced.to_string()), "{printed}");
        is_over.store(true, Ordering::Relaxed);
        Ok(others)
    };
    let ((), _copiers) = tokio::try_join!(Box::pin(publishing), Box::pin(faults))?;
    scene.check_copies().await?;
    let partitions = admin.describe_group("billing").await?.partitions;
    ensure!(partitions.iter().all(|it| it.lag == Some(0)), "{partitions:?}");
    cluster.end();
    Ok(())
}
