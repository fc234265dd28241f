//! The settings of the nodes archive the audit log, and extend its retention.

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, Record};
use quipu_testkit::{Cluster, ClusterOptions, FakeClock, not_run, read_all, until};
use quipu_types::TopicName;

use super::rig::{Bucket, Rig, WAIT};

/// A node distrusts its clock after an absence of more than a day.
const ABSENCE_SECONDS: i64 = 23 * 3_600;
/// These cover `segment-time` and `local-retention-time`, which are fixed for the audit log.
const ABSENCES: i64 = 11;

async fn wait_for_setting(client: &Client, key: &str, value: &str) -> Result<()> {
    until(&format!("{key}={value}"), WAIT, async || {
        let config = client.admin().describe_topic(TopicName::AUDIT).await?.config;
        ensure!(config.iter().any(|it| it.key == key && it.value == value), "{config:?}");
        Ok(())
    })
    .await
}

async fn restart_each(cluster: &mut Cluster, settings: &[&str]) -> Result<()> {
    for id in 1..=3 {
        let node = cluster.node(id);
        node.terminate(WAIT).await?;
        for setting in settings {
            node.set_flag(setting);
        }
        node.start()?;
        cluster.wait_healthy().await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: two rolling restarts"]
async fn rolling_restarts_archive_the_audit_log_and_never_shorten_it() -> Result<()> {
    let bucket = Bucket::new()?;
    let mut options = ClusterOptions::default();
    options.settings.push("audit.enabled=true".to_owned());
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    wait_for_setting(&client, "retention-time", "400d").await?;

    let location = format!("archive.url={}", bucket.path().display());
    restart_each(&mut cluster, &[&location, "audit.archive=true", "audit.retention=3650d"]).await?;
    wait_for_setting(&client, "archive", "on").await?;
    wait_for_setting(&client, "retention-time", "3650d").await?;

    // A node would change the retention before `archive`.
    restart_each(&mut cluster, &["audit.archive=false", "audit.retention=500d"]).await?;
    wait_for_setting(&client, "archive", "off").await?;
    wait_for_setting(&client, "retention-time", "3650d").await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a dozen restarts"]
async fn the_audit_log_is_verified_from_the_archive() -> Result<()> {
    if let Some(reason) = FakeClock::unavailable_reason() {
        not_run(&reason);
        return Ok(());
    }
    let settings = ["audit.enabled=true", "audit.archive=true"];
    let mut rig = Rig::with_topic(1, &settings).await?;
    wait_for_setting(&rig.client, "archive", "on").await?;

    rig.client.admin().flush_audit().await?;
    let early = read_all(&rig.client, TopicName::AUDIT).await?;
    let last = early.last().context("the audit log is empty")?;

    let node = rig.cluster.node(1);
    let clock = FakeClock::create(node.dir().join("clock"))?;
    for (name, value) in clock.variables() {
        node.set_variable(name, &value.display().to_string());
    }
    for absence in 1..=ABSENCES {
        rig.cluster.node(1).terminate(WAIT).await?;
        clock.set(absence * ABSENCE_SECONDS)?;
        rig.cluster.start_all()?;
        rig.cluster.wait_healthy().await?;
    }

    rig.wait_released_below(TopicName::AUDIT, last.partition, last.offset + 1).await?;
    let all = read_all(&rig.client, TopicName::AUDIT).await?;
    let is_kept = |record: &Record| all.iter().any(|it| it.value == record.value);
    ensure!(early.iter().all(is_kept), "the audit log has lost records");
    rig.expect_exit("audit verify", 0, "match their hashes").await?;
    rig.expect_exit("archive verify --thorough", 0, TopicName::AUDIT).await?;
    Ok(())
}
