//! The commands with which scripts read as a group and look after its positions.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_insight::extent::Extent;
use quipu_testkit::{SharedCluster, until};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::cli::operator::{Ended, Operator};

const WAIT: Duration = Duration::from_secs(60);

/// A topic with three partitions and two events in each, and a group that has not read it yet.
struct Bench {
    cluster: SharedCluster,
    operator: Operator,
    client: Client,
}

impl Bench {
    async fn start() -> Result<Self> {
        let cluster = SharedCluster::join().await?;
        let (operator, client) = (Operator::of(&cluster)?, cluster.client().await?);
        client.admin().create_topic(NewTopic::new(cluster.topic()).partitions(3)).await?;
        let bench = Self { cluster, operator, client };
        for partition in [0, 0, 1, 1, 2, 2] {
            bench.publish(partition, "old").await?;
        }
        Ok(bench)
    }

    async fn publish(&self, partition: u32, value: &'static str) -> Result<()> {
        self.client
            .publish(NewRecord::new(self.cluster.topic(), value).partition(partition))
            .await?;
        Ok(())
    }

    /// Runs a command in which `$T` is the topic and `$G` the group.
    async fn run(&self, line: &str) -> Result<Ended> {
        let line = line.replace("$T", self.cluster.topic()).replace("$G", self.cluster.group());
        self.operator.run(&line.split(' ').collect::<Vec<_>>()).await
    }

    async fn lag_becomes(&self, total: &str) -> Result<()> {
        until("the lag", WAIT, async || {
            let lag = self.run("group lag $G -o raw").await?;
            ensure!(lag.stdout.trim() == total, "expected {total}: {lag:?}");
            Ok(())
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_reads_what_is_there_and_stops() -> Result<()> {
    let bench = Bench::start().await?;
    let read = async |flags: &str| bench.run(&format!("sub $T --group $G -o raw {flags}")).await;
    ensure!(read("--until 1").await?.good()?.stdout == "old\n".repeat(3));
    // The events behind the end were fetched, but are not acknowledged.
    ensure!(read("--until end").await?.good()?.stdout == "old\n".repeat(3));
    let nothing = read("--until end --from start").await?.good()?;
    ensure!(
        nothing.stdout.is_empty() && nothing.stderr.contains("--from has no effect"),
        "{nothing:?}"
    );
    bench.publish(1, "new").await?;
    ensure!(read("--until end").await?.good()?.stdout == "new\n");
    bench.publish(2, "deleted unread").await?;
    bench.run("topic trim $T --partition 2 --all --yes").await?.good()?;
    let skipped = read("--until end").await?;
    ensure!(skipped.stdout.is_empty(), "{skipped:?}");
    ensure!(bench.run("sub $T* --group $G --until end").await?.code == Some(2));

    // A member that fails leaves its group, so that the position can be corrected immediately.
    let (admin, group) = (bench.client.admin(), bench.cluster.group());
    admin.reset_offsets(group, [(bench.cluster.topic(), 0, 99)]).await?;
    let failed = read("-n 1").await?;
    ensure!(failed.code == Some(1) && failed.stderr.contains("QP1501"), "{failed:?}");
    bench.run("group reset $G --to end --yes").await?.good()?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: the quick set covers events that were deleted before the run"]
async fn a_group_stops_if_its_unread_events_are_deleted_during_the_run() -> Result<()> {
    let bench = Bench::start().await?;
    let (admin, topic, group) =
        (bench.client.admin(), bench.cluster.topic(), bench.cluster.group());
    admin.reset_offsets(group, [0, 1, 2].map(|partition| (topic, partition, 0))).await?;
    // This member reads nothing, so the command waits for its partitions.
    let _idle = bench.client.subscribe([topic]).group(group).join().await?;
    let delete = async {
        until("the command is a member", WAIT, async || {
            ensure!(admin.describe_group(group).await?.members.len() == 2);
            Ok(())
        })
        .await?;
        for partition in 0..3 {
            bench
                .run(&format!("topic trim $T --partition {partition} --all --yes"))
                .await?
                .good()?;
        }
        anyhow::Ok(())
    };
    let read = Box::pin(bench.run("sub $T --group $G --until end"));
    tokio::try_join!(read, Box::pin(delete))?.0.good().map(drop)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reading_up_to_an_end_fails_if_the_topic_is_created_again() -> Result<()> {
    let Bench { cluster, operator, client } = Bench::start().await?;
    let (admin, topic, group) = (client.admin(), cluster.topic(), cluster.group());
    // More than a pipe holds, so the command is blocked while the topic is missing.
    client.publish(NewRecord::new(topic, "x".repeat(200_000)).partition(0)).await?;
    let extent = Box::pin(Extent::of(&client, topic, &[])).await?;
    admin.reset_offsets(group, [0, 1, 2].map(|partition| (topic, partition, 2))).await?;
    let mut command = operator.command(&["sub", topic, "--group", group, "--until", "9"])?;
    let mut sub = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    timeout(WAIT, sub.stdout.as_mut().expect("it is piped").read_u8()).await??;
    admin.delete_topic(topic).await?;
    admin.create_topic(NewTopic::new(topic).partitions(3)).await?;
    client.publish(NewRecord::new(topic, "new").partition(0)).await?;
    until("the command reads the new topic", WAIT, async || {
        let stored = admin.fetch_offsets(group).await?;
        ensure!(stored.values().map(|it| it.offset).eq([0; 3]), "{stored:?}");
        Ok(())
    })
    .await?;

    let ended = timeout(WAIT, sub.wait_with_output()).await??;
    let stderr = String::from_utf8(ended.stderr)?;
    ensure!(ended.status.code() == Some(3) && stderr.contains("QP1204"), "{stderr}");
    ensure!(!ended.stdout.ends_with(b"new\n"), "an event of the new topic was printed");
    let read = timeout(WAIT, Box::pin(extent.read(0, 0..3, 3))).await?;
    ensure!(read.as_ref().is_err_and(|it| it.is_not_found()), "{read:?}");
    Ok(())
}

/// Unlike the metrics, the command includes partitions without a position. The metrics omit them
/// because a Kafka client may read only some partitions on purpose.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_covers_whole_topics_until_they_are_forgotten_or_deleted() -> Result<()> {
    let bench = Bench::start().await?;
    let (admin, topic, group) =
        (bench.client.admin(), bench.cluster.topic(), bench.cluster.group());
    admin.reset_offsets(group, [(topic, 0, 1)]).await?;
    bench.lag_becomes("5").await?;

    let other = format!("{topic}.v2");
    admin.create_topic(NewTopic::new(other.as_str())).await?;
    let member = bench.client.subscribe([other.as_str()]).group(group).join().await?;
    until("the member's position", WAIT, async || {
        ensure!(admin.fetch_offsets(group).await?.len() == 2);
        Ok(())
    })
    .await?;
    let is_read = bench.run("group forget $G --topic $T.v2 --yes").await?;
    ensure!(is_read.code == Some(6) && is_read.stderr.contains("subscribes"), "{is_read:?}");
    bench.run("group forget $G --topic $T --yes").await?.good()?;
    bench.lag_becomes("0").await?;
    ensure!(bench.run("group forget $G --topic $T --yes").await?.code == Some(3));
    let members = bench.run("group members $G -o raw").await?.good()?;
    ensure!(members.stdout.trim() == member.member_id(), "{members:?}");

    member.shutdown(WAIT).await?;
    admin.delete_topic(&other).await?;
    until("a table without the deleted topic", WAIT, async || {
        let lag = bench.run("group lag $G").await?;
        ensure!(!lag.stdout.contains("/0"), "{lag:?}");
        Ok(())
    })
    .await
}
