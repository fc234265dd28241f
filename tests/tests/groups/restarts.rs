//! Consumers that are restarted while records are being published.

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::Client;
use quipu_testkit::until;

use crate::groups::harness::{
    Log, WAIT, committed, handles_all, is_drained, keep_publishing, shared,
};
use crate::groups::process::{Process, Role};
use crate::groups::watch::Watch;
use crate::groups::windows::Windows;

const RESTARTS: usize = 3;
/// Long enough that no member expires, however busy the machine is.
const SESSION: Duration = Duration::from_secs(60);

/// A consumer that is killed or stopped in the middle of its work resumes from its last commit.
/// Covers the Jepsen checker's anomalies G6 and G7.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_that_is_restarted_under_load_continues_where_it_was() -> Result<()> {
    let (cluster, client) = shared(4).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let servers = cluster.url();
    // Use static membership, so that the next process does not have to wait for the session of the
    // killed process to expire.
    let instance = "desk";
    let role = Role { servers: &servers, topic, group, session: SESSION, instance };
    let log = Log::default();
    let mut windows = Windows::default();
    let mut load = keep_publishing(&client, topic, 0)?;
    let watch = Watch::start(&client, group);
    for number in 0..RESTARTS {
        let name = format!("process {number}");
        let process = Process::start(&name, role, &log).await?;
        works(&log, &name).await?;
        if number == 1 {
            process.leave().await?;
        } else {
            process.kill().await?;
            is_disconnected(&client, group).await?;
        }
        let handled = log.of(&name);
        windows.note(&committed(&client, group).await?, &handled);
    }
    let last = Process::start("last", role, &log).await?;
    works(&log, "last").await?;
    let expected = load.end().await?;
    handles_all(&log, &expected).await?;
    is_drained(&client, group).await?;
    last.leave().await?;
    watch.end().await?;
    windows.verify(&log.all())?;
    let stored: u64 = committed(&client, group).await?.values().sum();
    ensure!(stored == u64::try_from(expected.len())?, "{stored} are committed");
    Ok(())
}

/// Waits until a member has processed more records than arrive between two commits.
async fn works(log: &Log, name: &str) -> Result<()> {
    until("records to be handled", WAIT, || async {
        let handled = log.of(name).len();
        ensure!(handled >= 500, "{name} handled {handled}");
        Ok(())
    })
    .await
}

/// Waits until the coordinator has noticed that a member's stream has ended.
async fn is_disconnected(client: &Client, group: &str) -> Result<()> {
    until("the stream to end", WAIT, || async {
        let group = client.admin().describe_group(group).await?;
        let connected = group.members.iter().find(|member| member.is_connected);
        ensure!(connected.is_none(), "{connected:?}");
        Ok(())
    })
    .await
}
