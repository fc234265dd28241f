//! Workers on queues, when their process or their cluster dies.

use std::future::pending;
use std::os::unix::process::ExitStatusExt;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::try_join_all;
use quipu_client::queue::NewQueue;
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_events::{AnyEvent, Bus, Service, ServiceState};
use quipu_testkit::{Cluster, ClusterOptions, until};
use quipu_worker::{Attempt, DeadLetters, Worker};
use rustix::process::{Signal, getpid, kill_process};
use tokio::process::Command;

const TOPIC: &str = "scans";
const QUEUE: &str = "thumbnails";
const WAIT: Duration = Duration::from_secs(90);
/// The variable with the servers of [`crashing_worker`].
const SERVERS: &str = "QUIPU_TEST_WORKER";
/// The offset of the record that kills its worker.
const POISON: u64 = 37;

async fn cluster() -> Result<(Cluster, Client)> {
    let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    client.queues().declare(NewQueue::new(TOPIC, QUEUE).set("lock", "1s")).await?;
    Ok((cluster, client))
}

async fn until_settled(client: &Client) -> Result<()> {
    Box::pin(until("an empty queue", WAIT, async || {
        let queue = client.queues().describe(Some(TOPIC), Some(QUEUE)).await?.remove(0);
        ensure!(queue.unavailable.is_empty() && queue.unsettled() == 0, "{:?}", queue.partitions);
        Ok(())
    }))
    .await
}

/// Not a real test: this is the entry point of the worker's process.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "other tests start it as a process of its own"]
async fn crashing_worker() -> Result<()> {
    let Ok(servers) = std::env::var(SERVERS) else { return Ok(()) };
    let client = Client::connect(&servers).await?;
    let handler = |scan: Attempt| async move {
        if scan.offset == POISON {
            println!("\npoison {}", scan.number());
            kill_process(getpid(), Signal::KILL)?;
            pending::<()>().await;
        }
        // The records that were received with the poison are in progress when it kills the process.
        // The first ones are quick, so that the worker also has records locked ahead by then.
        if scan.offset >= 16 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        println!("\nhandled {}", scan.offset);
        Ok(())
    };
    let worker = Worker::new(client.subscribe([TOPIC]).queue(QUEUE).concurrency(16));
    Ok(worker.run_until(handler, until_settled(&client)).await?)
}

#[tokio::test]
async fn a_record_that_kills_its_worker_is_the_only_dead_letter() -> Result<()> {
    let (cluster, client) = cluster().await?;
    try_join_all((0..100).map(|_| client.publish(NewRecord::new(TOPIC, "scan")))).await?;
    let mut printed = String::new();
    for run in 1..=6 {
        let mut worker = Command::new(std::env::current_exe()?);
        worker.args(["--exact", "queues::worker::crashing_worker", "--ignored", "--nocapture"]);
        let output = worker.env(SERVERS, cluster.url()).kill_on_drop(true).output().await?;
        let status = output.status;
        ensure!(if run < 6 { status.signal() == Some(9) } else { status.success() }, "{output:?}");
        printed += str::from_utf8(&output.stdout)?;
        // The locks expire, so that the same records are ready together again.
        until("the locks to expire", WAIT, async || {
            let queue = client.queues().describe(Some(TOPIC), Some(QUEUE)).await?.remove(0);
            ensure!(queue.sum(|it| it.locked) == 0, "{:?}", queue.partitions);
            Ok(())
        })
        .await?;
    }
    let numbers = |prefix: &str| -> Vec<u64> {
        printed.lines().filter_map(|line| line.strip_prefix(prefix)?.parse().ok()).collect()
    };
    assert_eq!(numbers("poison "), [1, 2, 3, 4, 5]);
    let handled = numbers("handled ");
    assert_eq!(Vec::from_iter((0..100).filter(|it| !handled.contains(it))), [POISON]);
    until_settled(&client).await?;
    let mut open = DeadLetters::new(&client).open("scans.dlq").await?;
    let letter = open.next().await.context("there is no dead letter")??;
    assert_eq!((letter.offset, letter.attempts), (Some(POISON), Some(5)));
    assert_eq!(letter.error_type.as_deref(), Some("lock-expired"));
    // On a slow machine, the lock can expire while the dead letter is stored, which repeats it.
    while let Some(other) = open.next().await {
        assert_eq!(other?.offset, Some(POISON));
    }
    Ok(())
}

#[tokio::test]
async fn a_service_is_not_ready_during_an_outage_and_continues_after_it() -> Result<()> {
    let (mut cluster, client) = cluster().await?;
    let service = Service::new(&Bus::new(client.clone())).queue(QUEUE).topics([TOPIC]);
    let running = service.on(|_: AnyEvent| async { Ok(()) }).start();
    let reaches = async |state| {
        let check = async || (running.state() == state).then_some(()).context(running.state());
        until("the service's state", WAIT, check).await
    };
    reaches(ServiceState::Ready).await?;
    cluster.kill_all()?;
    reaches(ServiceState::Reconnecting).await?;
    cluster.start_all()?;
    reaches(ServiceState::Ready).await?;
    client.publish(NewRecord::new(TOPIC, "{}")).await?;
    until_settled(&client).await?;
    Ok(running.stop().await?)
}
