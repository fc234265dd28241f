//! One machine's clock has been wrong since it started. No data may be deleted because of that
//! clock.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::health::Problem;
use quipu_client::{Client, NewRecord, NewTopic, NodeChange, NodeId, ShardId};
use quipu_testkit::{Cluster, ClusterOptions, FakeClock, NodeProcess, metrics, read_all, until};

use crate::cli::operator::Operator;

const TOPIC: &str = "bridges.lifted";
const PARTITIONS: u32 = 6;
const RECORDS: usize = 60;
const WAIT: Duration = Duration::from_secs(60);
const MONTH_SECONDS: i64 = 30 * 86_400;

/// Sets the clock of a node that has not started yet.
fn set_clock(node: &mut NodeProcess, dir: &Path, ahead_seconds: i64) -> Result<()> {
    let clock = FakeClock::create(dir.join("clock"))?;
    clock.set(ahead_seconds)?;
    for (name, value) in clock.variables() {
        node.set_variable(name, &value.display().to_string());
    }
    Ok(())
}

async fn shows_offset(node: &NodeProcess, ahead_seconds: i64) -> Result<()> {
    let offset = metrics::of(node, "quipu_clock_offset_seconds", &[]).await?;
    ensure!((offset - ahead_seconds as f64).abs() < 10.0, "the metric shows {offset} s");
    Ok(())
}

/// Starts three nodes, with the clock of the third ahead by `ahead_seconds`.
async fn started(dir: &Path, ahead_seconds: i64) -> Result<Cluster> {
    let mut options = ClusterOptions::default();
    options.settings.push("storage.retention-interval=200ms".to_owned());
    let mut cluster = Cluster::prepare(options)?;
    set_clock(cluster.node(3), dir, ahead_seconds)?;
    cluster.open_http()?;
    cluster.start_all()?;
    until("a cluster whose only problem is the wrong clock", WAIT, async || {
        let client = cluster.client().await?;
        let seen = client.admin().describe_cluster_at(NodeId::new(3)).await?;
        let is_clock = |problem: &Problem| matches!(problem, Problem::ClockDiffers { .. });
        ensure!(seen.problems.iter().all(is_clock), "{:?}", seen.problems);
        ensure!(!seen.problems.is_empty() && seen.shards.len() > 1, "not yet");
        shows_offset(&cluster.nodes()[2], ahead_seconds).await
    })
    .await?;
    Ok(cluster)
}

/// With `timestamp-type=log-append`, the leader's clock determines an event's age.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_get_correct_timestamps_from_a_leader_whose_clock_is_a_month_behind() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = started(dir.path(), -MONTH_SECONDS).await?;
    let client = cluster.client().await?;
    create_log_append_topic(&client).await?;
    positions_have_the_correct_time(&client).await?;
    the_http_api_uses_the_correct_time(&cluster, &client).await?;
    timestamps_are_correct(&client).await
}

/// Two clocks have no majority. While a cluster forms, a node may also know only one other node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_node_whose_clock_is_a_month_behind_changes_no_timestamp() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let mut cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let client = cluster.client().await?;
    create_log_append_topic(&client).await?;
    let second = cluster.prepare_node()?;
    set_clock(cluster.node(second), dir.path(), -MONTH_SECONDS)?;
    cluster.node(second).start()?;
    let has_compared = || shows_offset(&cluster.nodes()[0], MONTH_SECONDS);
    until("the first node to compare the clocks", WAIT, has_compared).await?;
    timestamps_are_correct(&client).await
}

async fn create_log_append_topic(client: &Client) -> Result<()> {
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).set("timestamp-type", "log-append");
    client.admin().create_topic(topic.set("retention-time", "7d")).await?;
    Ok(())
}

async fn timestamps_are_correct(client: &Client) -> Result<()> {
    let now = quipu_runtime::Clock::system().wall_ms();
    for partition in 0..PARTITIONS {
        let record = NewRecord::new(TOPIC, "x").partition(partition);
        let stamp = client.publish(record).await?.timestamp.get();
        ensure!((stamp - now).abs() < 60_000, "partition {partition}: {stamp} at {now}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_clock_is_a_month_ahead_deletes_nothing_by_age() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let cluster = started(dir.path(), MONTH_SECONDS).await?;
    let client = cluster.client().await?;
    let topic = NewTopic::new(TOPIC).partitions(PARTITIONS).set("retention-time", "7d");
    client.admin().create_topic(topic).await?;
    let led = until("node 3 to lead a partition", WAIT, async || {
        let known = client.admin().describe_topic(TOPIC).await?;
        let led = known.partitions.iter().filter(|partition| partition.leader == Some(3)).count();
        ensure!(led > 0, "node 3 leads no partition");
        Ok(led)
    })
    .await?;
    for number in 0..RECORDS {
        client.publish(NewRecord::new(TOPIC, format!("{number}")).key(format!("{number}"))).await?;
    }
    // The same node deletes data that really is old, which proves that retention has run on all
    // partitions.
    let old = NewTopic::new("old").partitions(PARTITIONS).set("retention-time", "7d");
    client.admin().create_topic(old).await?;
    let now = quipu_runtime::Clock::system().wall_ms();
    for partition in 0..PARTITIONS {
        let stamp = quipu_client::TimestampMs::new(now - 8 * 86_400_000);
        let record = NewRecord::new("old", "x").partition(partition).timestamp(stamp);
        client.publish(record).await?;
    }
    until("the old records to be deleted", WAIT, async || {
        let left = read_all(&client, "old").await?.len();
        ensure!(left == 0, "{left} records are left");
        Ok(())
    })
    .await?;
    let left = read_all(&client, TOPIC).await?.len();
    ensure!(left == RECORDS, "{left} of {RECORDS} records are left; node 3 leads {led} partitions");
    let by_age = [r#"topic="bridges.lifted""#, r#"reason="age""#];
    let deleted = metrics::sum(&cluster, "quipu_topic_records_deleted_total", &by_age).await?;
    ensure!(deleted.abs() < 0.5, "{deleted} are counted as deleted");
    a_drain_lasts_as_long_as_requested(&cluster, &client).await
}

/// Node 3 accepts a drain, and then as the controller decides when it ends.
async fn a_drain_lasts_as_long_as_requested(cluster: &Cluster, client: &Client) -> Result<()> {
    let (admin, third) = (client.admin(), cluster.nodes()[2].client_address().to_string());
    admin.transfer_leader(ShardId::METADATA, NodeId::new(3)).await?;
    let all = cluster.nodes().iter().map(|it| (it.client_address().to_string(), third.clone()));
    let through = Client::builder(&third).node_addresses(all.collect()).connect().await?.admin();
    through.change_node(NodeId::new(2), NodeChange::drain(Duration::from_secs(3_600))).await?;
    let seen = until("node 2 to lead no shard", WAIT, async || {
        let seen = through.describe_cluster().await?;
        ensure!(seen.shards.iter().all(|it| it.leader != Some(2)), "{:?}", seen.shards);
        Ok(seen)
    })
    .await?;
    let end_ms = seen.nodes[1].drained_until_ms.context("the drain has ended")?;
    is_now(end_ms.cast_signed() - 3_600_000).context("the start of the drain")?;
    is_now(seen.time_ms)
}

/// With the leader's own time, the next leader would expire the positions early.
async fn positions_have_the_correct_time(client: &Client) -> Result<()> {
    for group in (0..12).map(|number| format!("group-{number}")) {
        client.admin().commit_offsets(&group, [(TOPIC, 0, 0)]).await?;
        let described = client.admin().describe_group(&group).await?;
        is_now(described.partitions[0].committed_at_ms.unwrap_or(0)).context(group)?;
    }
    Ok(())
}

async fn the_http_api_uses_the_correct_time(cluster: &Cluster, client: &Client) -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    client.admin().create_topic(NewTopic::new("posted").partitions(1)).await?;
    let url = format!("{}/v1/topics/posted/records", cluster.http_url(3));
    let mut curl = tokio::process::Command::new("curl");
    let posted = curl.args(["-s", "--noproxy", "*", "-d", r#"{"value":1}"#, &url]).output().await?;
    let records = read_all(client, "posted").await?;
    is_now(records.first().with_context(|| format!("{posted:?}"))?.timestamp.get())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_job_whose_clock_is_a_month_ahead_prunes_nothing_early() -> Result<()> {
    let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let operator = Operator::of(&cluster)?;
    let clock = FakeClock::create(operator.home().join("clock"))?;
    clock.set(MONTH_SECONDS)?;
    for _ in 0..2 {
        let mut job = operator.command(&["backup", "create", "./backups", "--keep", "7d"])?;
        let ended = job.envs(clock.variables()).output().await?;
        ensure!(ended.status.success(), "{ended:?}");
    }
    let listed = operator.run(&["backup", "list", "./backups", "-o", "raw"]).await?.good()?;
    ensure!(listed.stdout.lines().count() == 2, "{listed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_from_a_machine_whose_clock_is_a_month_ahead_skips_nothing() -> Result<()> {
    let cluster = Cluster::start_with(ClusterOptions { nodes: 1, ..<_>::default() }).await?;
    let (operator, client) = (Operator::of(&cluster)?, cluster.client().await?);
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(1)).await?;
    client.publish(NewRecord::new(TOPIC, "x")).await?;
    client.admin().commit_offsets("sms", [(TOPIC, 0, 1)]).await?;
    let clock = FakeClock::create(operator.home().join("clock"))?;
    clock.set(MONTH_SECONDS)?;
    let mut reset = operator.command(&["group", "reset", "sms", "--to", "@-1h", "--yes"])?;
    let ended = reset.envs(clock.variables()).output().await?;
    let group = client.admin().describe_group("sms").await?;
    ensure!(group.partitions[0].committed == Some(0), "{ended:?}");
    Ok(())
}

fn is_now(time_ms: i64) -> Result<()> {
    let ahead_ms = time_ms - quipu_runtime::Clock::system().wall_ms();
    ensure!(ahead_ms.abs() < 600_000, "the time is {ahead_ms} ms ahead");
    Ok(())
}
