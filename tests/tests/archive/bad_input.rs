//! Wrong settings, damaged objects and unreachable buckets get errors that name the remedy.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{End, ErrorCode, NewTopic, Start, TopicChange, TopicDescription};
use quipu_testkit::{Cluster, ClusterOptions, read_all, until};
use quipu_types::Effect;
use tokio::time::timeout;

use super::history::TOPIC;
use super::rig::{Bucket, Rig, WAIT, archived, force_location};

/// Several checkpoint intervals of the rig.
const METADATA_CHECKPOINT_WAIT: Duration = Duration::from_secs(3);

fn check_refused(result: quipu_client::Result<TopicDescription>, remedy: &str) -> Result<()> {
    let error = result.err().with_context(|| format!("accepted, in place of {remedy:?}"))?;
    ensure!(error.effect() == Effect::None && error.to_string().contains(remedy), "{error}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_is_refused_while_one_node_has_no_location() -> Result<()> {
    let bucket = Bucket::new()?;
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    for node in [1, 3] {
        cluster.node(node).set_flag(&format!("archive.url={}", bucket.path().display()));
    }
    cluster.start_all()?;
    cluster.wait_healthy().await?;

    let client = cluster.client().await?;
    let admin = client.admin();
    let remedy = "node 2 has no archive.url: set it on every node";
    check_refused(admin.create_topic(archived(NewTopic::new(TOPIC))).await, remedy)?;

    admin.create_topic(NewTopic::new(TOPIC)).await?;
    check_refused(admin.alter_topic(TopicChange::new(TOPIC).set("archive", "on")).await, remedy)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_archive_and_compaction_exclude_each_other_in_either_order() -> Result<()> {
    let rig = Rig::with_topic(1, &[]).await?;
    let admin = rig.client.admin();
    let alter = async |topic: &str, key: &str, value: &str| {
        admin.alter_topic(TopicChange::new(topic).set(key, value)).await
    };

    let compacted = || NewTopic::new("rates").set("cleanup-policy", "compact");
    check_refused(admin.create_topic(archived(compacted())).await, "set cleanup-policy to delete")?;
    admin.create_topic(compacted()).await?;

    let remedy = "create another topic";
    check_refused(alter("rates", "archive", "on").await, remedy)?;
    check_refused(alter(TOPIC, "cleanup-policy", "compact").await, remedy)?;

    alter("rates", "cleanup-policy", "delete").await?;
    alter(TOPIC, "archive", "off").await?;
    check_refused(alter("rates", "archive", "on").await, remedy)?;
    check_refused(alter(TOPIC, "cleanup-policy", "compact").await, remedy)
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    Missing,
    Short,
    Flipped,
    /// With an intact object of the same offsets and size.
    Swapped,
}

impl Damage {
    const ALL: [Self; 4] = [Self::Missing, Self::Short, Self::Flipped, Self::Swapped];

    /// Each has its own topic, so that no cache hides it.
    fn topic(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    fn apply(self, object: &Path, other: &Path) -> Result<()> {
        let mut content = fs::read(object)?;
        let middle = content.len() / 2;
        match self {
            Self::Missing => return Ok(fs::remove_file(object)?),
            Self::Short => content.truncate(middle),
            Self::Flipped => content[middle] ^= 1,
            Self::Swapped => content = fs::read(other)?,
        }
        Ok(fs::write(object, content)?)
    }

    /// The cheapest command that finds it.
    fn verification(self) -> String {
        match self {
            Self::Missing | Self::Short => format!("archive verify {}", self.topic()),
            Self::Flipped | Self::Swapped => format!("archive verify {} --thorough", self.topic()),
        }
    }
}

async fn damage_and_repair(rig: &Rig, damage: Damage) -> Result<()> {
    let topic = damage.topic();
    rig.wait_released(&topic).await?;
    let object = rig.objects(&topic).await?.remove(0);
    let url = object.display().to_string();
    let intact = fs::read(&object)?;
    damage.apply(&object, &rig.objects(TOPIC).await?[0])?;

    let read = timeout(WAIT, read_all(&rig.client, &topic)).await?;
    let error: quipu_client::Error = read.err().context("the read succeeded")?.downcast()?;
    let message = error.to_string();
    ensure!(error.code() == Some(ErrorCode::DataCorrupt), "{message}");
    ensure!(!message.contains(&url) && message.contains("restore the object"), "{message}");
    rig.wait_reported(1, &url).await?;

    let verified = rig.expect_exit(&damage.verification(), 1, "copy each back").await?;
    ensure!(verified.stdout.contains(&url), "{verified:?}");

    fs::write(&object, intact)?;
    rig.operate(&damage.verification()).await?;
    let records = until("the repaired object", WAIT, || read_all(&rig.client, &topic)).await?;
    ensure!(records.len() == 1, "{} records", records.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_object_is_reported_and_not_served_until_it_is_put_back() -> Result<()> {
    let mut rig = Rig::with_topic(1, &[]).await?;
    for topic in Damage::ALL.map(Damage::topic) {
        rig.client.admin().create_topic(archived(NewTopic::new(topic.as_str()))).await?;
        rig.fill(&topic, 1..2).await?;
    }
    rig.extend(0..1).await?;

    for damage in Damage::ALL {
        Box::pin(damage_and_repair(&rig, damage)).await.with_context(|| damage.topic())?;
    }
    rig.cluster.wait_healthy().await
}

/// Restarts the only node with this location. It must stop cleanly, and serve a new record.
async fn restart_and_serve(rig: &mut Rig, location: &str, number: u64) -> Result<()> {
    let node = rig.cluster.node(1);
    let status = node.terminate(WAIT).await?;
    ensure!(status.success(), "{status}");
    force_location(node, location)?;
    node.start()?;

    rig.fill(TOPIC, number..number + 1).await?;
    let tail = rig.client.replay(TOPIC).from(Start::Offset(number)).until(End::Latest);
    let mut replay = tail.open().await?;
    let record = timeout(WAIT, replay.next()).await?.context("the tail is empty")??;
    ensure!(record.offset == number, "the tail starts at {}", record.offset);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: three restarts"]
async fn a_node_starts_serves_the_tail_and_stops_while_its_bucket_is_unreachable() -> Result<()> {
    let mut rig = Rig::with_topic(1, &[]).await?;
    let directory = rig.bucket.path().display().to_string();
    rig.extend(0..4).await?;

    restart_and_serve(&mut rig, &format!("{directory}-unmounted"), 4).await?;
    rig.wait_reported(1, "check the path, and that its volume is mounted").await?;

    // This server never responds.
    let silent = TcpListener::bind("127.0.0.1:0")?;
    let node = rig.cluster.node(1);
    node.set_variable("AWS_ENDPOINT_URL", &format!("http://{}", silent.local_addr()?));
    node.set_variable("AWS_ACCESS_KEY_ID", "test");
    node.set_variable("AWS_SECRET_ACCESS_KEY", "test");
    restart_and_serve(&mut rig, "s3://acme/archive", 5).await?;

    restart_and_serve(&mut rig, &directory, 6).await?;
    rig.wait_released(TOPIC).await?;
    rig.check_history(0..7).await?;
    rig.cluster.wait_healthy().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for a checkpoint, and starts a node five times"]
async fn a_node_refuses_a_changed_location_unless_the_archive_is_there() -> Result<()> {
    let mut rig = Rig::with_topic(1, &[]).await?;
    let former = rig.bucket.path().display().to_string();
    rig.extend(0..4).await?;
    // A starting node knows only the metadata of its last checkpoint.
    tokio::time::sleep(METADATA_CHECKPOINT_WAIT).await;

    let other = Bucket::new()?;
    let remedy = format!("set it to {former:?} again");
    let node = rig.cluster.node(1);
    node.terminate(WAIT).await?;
    for (url, cause) in [
        (other.path().display().to_string(), "copy the folder"),
        (format!("{former}-unmounted"), "check the path, and that its volume is mounted"),
        (String::new(), "until all archived topics are deleted"),
    ] {
        let logged_bytes = node.log().len();
        node.set_flag(&format!("archive.url={url}"));
        node.start()?;
        let status = node.wait_exit(WAIT).await?;

        let log = node.log().split_off(logged_bytes);
        ensure!(!status.success() && log.contains(&remedy) && log.contains(cause), "{log}");
    }

    fs::rename(&former, other.path())?;
    node.set_flag(&format!("archive.url={}", other.path().display()));
    node.start()?;
    rig.cluster.wait_healthy().await?;
    rig.check_history(0..4).await
}
