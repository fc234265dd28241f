//! Old records are deleted according to the topic's settings, identically on all replicas, and
//! affected readers are notified.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{
    Client, Codec, Error, ErrorCode, NewRecord, NewTopic, OutOfRange, Policy, Start, TimestampMs,
    TopicChange,
};
use quipu_testkit::{Cluster, ClusterOptions, metrics, replicas, until};

const TOPIC: &str = "court.case.filed";
const WAIT: Duration = Duration::from_secs(60);
const MIB: u64 = 1 << 20;
const HOUR_MS: i64 = 3_600_000;

async fn cluster() -> Result<(Cluster, Client)> {
    let mut options = ClusterOptions::default();
    options.settings.push("storage.retention-interval=300ms".to_owned());
    options.settings.push("storage.checkpoint-interval=1s".to_owned());
    let cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    Ok((cluster, client))
}

/// Publishes records of 16 KiB with the timestamp `at`.
async fn write(client: &Client, count: usize, at: i64) -> Result<()> {
    let producer = client.producer().compression(Codec::None).build()?;
    for _ in 0..count {
        let record = NewRecord::new(TOPIC, vec![7; 16 << 10]).timestamp(TimestampMs::new(at));
        drop(producer.enqueue(record).await?);
    }
    producer.flush().await?;
    producer.close(WAIT).await?;
    Ok(())
}

fn now() -> Result<i64> {
    Ok(i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis())?)
}

/// Log start, high watermark and size of the only partition.
async fn bounds(client: &Client) -> Result<(u64, u64, u64)> {
    let topic = client.admin().describe_topic(TOPIC).await?;
    let partition = topic.partitions.first().context("the topic has no partition")?;
    let known = (partition.log_start, partition.high_watermark, partition.size_bytes);
    let (Some(start), Some(end), Some(bytes)) = known else { bail!("{partition:?}") };
    Ok((start, end, bytes))
}

/// Waits until the log start satisfies `wanted`, and returns it.
async fn starts_at(client: &Client, wanted: impl Fn(u64) -> bool) -> Result<u64> {
    let look = || async {
        let (start, end, bytes) = bounds(client).await?;
        ensure!(wanted(start), "the log starts at {start}, ends at {end} and has {bytes} bytes");
        Ok(start)
    };
    until("the log start", WAIT, look).await
}

/// Waits for the given log start and end. After a restart, a replica may report older bounds until
/// it learns the commit index from its leader.
async fn reaches_from(client: &Client, start: u64, end: u64) -> Result<()> {
    until("the bounds", WAIT, || async {
        let (found, known, _) = bounds(client).await?;
        ensure!((found, known) == (start, end), "{found}..{known} instead of {start}..{end}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn by_size_the_oldest_segments_go_and_at_least_the_limit_stays() -> Result<()> {
    const RECORDS: usize = 512;
    let (mut cluster, client) = cluster().await?;
    let topic = NewTopic::new(TOPIC).set("segment-bytes", "1MiB");
    client.admin().create_topic(topic).await?;
    client.admin().reset_offsets("slow", [(TOPIC, 0, 10)]).await?;
    write(&client, RECORDS, now()?).await?;
    let limit = TopicChange::new(TOPIC).set("retention-bytes", "2MiB");
    client.admin().alter_topic(limit).await?;

    // 8 MiB in segments of 1 MiB: five or six of them are deleted immediately.
    let start = starts_at(&client, |start| start >= 300).await?;
    let kept = (512 - start) * (16 << 10);
    ensure!((2 * MIB..4 * MIB).contains(&kept), "{kept} bytes are kept");
    replicas::are_identical(&cluster, TOPIC, 1).await?;
    until("the files to be deleted", WAIT, || async {
        let (_, _, bytes) = bounds(&client).await?;
        ensure!(bytes < 4 * MIB, "{bytes} bytes are on the disk");
        Ok(())
    })
    .await?;

    // A reader below the log start gets an error that states the log start. Everything from the log
    // start on is readable.
    let mut reader = client
        .replay(TOPIC)
        .from(Start::Offset(0))
        .on_out_of_range(OutOfRange::Fail)
        .open()
        .await?;
    let refused = reader
        .next()
        .await
        .context("the reader ended")?
        .err()
        .context("the deleted offset 0 was read")?;
    let Error::OffsetOutOfRange(found) = &refused else { bail!("{refused}") };
    let is_told = found.is_below_start() && found.log_start == start;
    ensure!(is_told, "{found}, expected the log start {start}");
    let mut reader = client.replay(TOPIC).open().await?;
    for offset in start..512 {
        let record = reader.next().await.context("the reader ended")??;
        ensure!(record.offset == offset, "{} follows {offset}", record.offset);
    }

    // The deleted records are counted by reason, and for the group that had not read them.
    let labels = [r#"topic="court.case.filed""#, r#"reason="size""#];
    metrics::wait_for(&cluster, "quipu_topic_records_deleted_total", &labels, WAIT, |records| {
        (records - start as f64).abs() < 0.5
    })
    .await?;
    let group = [r#"group="slow""#];
    metrics::wait_for(&cluster, "quipu_group_unread_deleted_total", &group, WAIT, |unread| {
        (unread - (start - 10) as f64).abs() < 0.5
    })
    .await?;

    // The log start is replicated, so it never moves back, regardless of which node leads.
    cluster.kill_all()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    reaches_from(&client, start, 512).await?;
    replicas::are_identical(&cluster, TOPIC, 1).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_records_are_deleted_by_age_even_in_an_idle_topic() -> Result<()> {
    let (mut cluster, client) = cluster().await?;
    let topic = NewTopic::new(TOPIC).set("segment-bytes", "1MiB");
    client.admin().create_topic(topic).await?;
    write(&client, 100, now()? - 3 * HOUR_MS).await?;
    write(&client, 100, now()? - 2 * HOUR_MS).await?;
    ensure!(bounds(&client).await?.0 == 0, "a topic without a limit keeps everything");

    // A limit that is set later applies to existing data, and deletes the active segment too.
    client.admin().alter_topic(TopicChange::new(TOPIC).set("retention-time", "2h")).await?;
    starts_at(&client, |start| start == 200).await?;
    write(&client, 10, now()?).await?;

    // A restart loses the age of the active segment, so the node must determine it again.
    cluster.kill_all()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    reaches_from(&client, 200, 210).await?;
    let labels = [r#"topic="court.case.filed""#, r#"reason="age""#];
    let records = metrics::sum(&cluster, "quipu_topic_records_deleted_total", &labels).await?;
    ensure!(
        records.abs() < 0.5,
        "the restarted nodes deleted nothing, but counted {records} records"
    );
    replicas::are_identical(&cluster, TOPIC, 1).await
}

/// Publishes one MiB at a time until the log start of the only partition is past `least`.
async fn write_until_it_starts_behind(client: &Client, least: u64) -> Result<u64> {
    let look = || async {
        write(client, 64, now()?).await?;
        let (start, end, bytes) = bounds(client).await?;
        ensure!(start > least, "the log starts at {start}, ends at {end} and has {bytes} bytes");
        Ok(start)
    };
    until("the log start", WAIT, look).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changed_settings_reach_logs_that_are_open() -> Result<()> {
    let (cluster, client) = cluster().await?;
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    // All 3 MiB are in one segment, whose limit is 128 MiB, so none of the data can be deleted yet.
    write(&client, 192, now()?).await?;
    let change =
        TopicChange::new(TOPIC).set("segment-bytes", "1MiB").set("retention-bytes", "1MiB");
    client.admin().alter_topic(change).await?;

    // The next writes seal that segment, which is then deleted. New data goes into segments of 1
    // MiB.
    let start = write_until_it_starts_behind(&client, 192).await?;
    until("the end", WAIT, || async {
        let (_, end, _) = bounds(&client).await?;
        ensure!(end >= start + 64, "less than the limit is kept: {start}..{end}");
        Ok(())
    })
    .await?;
    replicas::are_identical(&cluster, TOPIC, 1).await
}

/// Returns the value of a topic setting, and the policy that sets it.
async fn setting(client: &Client, topic: &str, key: &str) -> Result<(String, Option<String>)> {
    let topic = client.admin().describe_topic(topic).await?;
    let entry = topic.config.into_iter().find(|entry| entry.key == key);
    let entry = entry.context("the setting is not described")?;
    ensure!(!entry.is_default || entry.policy.is_none(), "{entry:?}");
    Ok((entry.value, entry.policy))
}

/// Waits until every node that may respond reports the setting.
async fn is_set(
    client: &Client,
    of: (&str, &str),
    value: &str,
    policy: Option<&str>,
) -> Result<()> {
    let look = || async {
        // Any node may respond, so query enough times to reach each of them.
        for _ in 0..3 {
            let found = setting(client, of.0, of.1).await?;
            ensure!(found == (value.to_owned(), policy.map(str::to_owned)), "{of:?}: {found:?}");
        }
        Ok(())
    };
    until("a setting", WAIT, look).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn policies_by_name_act_on_topics_that_exist_and_on_those_to_come() -> Result<()> {
    let (mut cluster, client) = cluster().await?;
    let admin = client.admin();
    admin.create_topic(NewTopic::new(TOPIC)).await?;
    write(&client, 192, now()?).await?;

    let wide = Policy::new("court.*").set("retention-bytes", "1MiB").set("segment-bytes", "1MiB");
    let preview = admin.preview_set_policy(wide.clone()).await?;
    ensure!(preview.topics == 1 && admin.list_policies().await?.is_empty(), "{preview:?}");
    let set = admin.set_policy(wide.clone()).await?;
    ensure!(set == Policy { topics: 1, ..wide.clone() }, "{set:?}");
    let narrow = Policy::new("court.case.*").set("retention-time", "90d");
    admin.set_policy(narrow.clone()).await?;
    is_set(&client, (TOPIC, "retention-bytes"), "1MiB", Some("court.*")).await?;
    is_set(&client, (TOPIC, "retention-time"), "90d", Some("court.case.*")).await?;
    write_until_it_starts_behind(&client, 192).await?;

    // A topic's own setting takes precedence, even if it equals the default.
    admin.alter_topic(TopicChange::new(TOPIC).set("retention-bytes", "unlimited")).await?;
    is_set(&client, (TOPIC, "retention-bytes"), "unlimited", None).await?;
    admin.create_topic(NewTopic::new("court.late")).await?;
    is_set(&client, ("court.late", "segment-bytes"), "1MiB", Some("court.*")).await?;
    is_set(&client, ("court.late", "retention-time"), "unlimited", None).await?;

    // A deleted policy stops applying and stays deleted after a restart. Other policies are kept.
    let deleted = admin.delete_policy("court.*").await?;
    ensure!(deleted.config == wide.config && deleted.topics == 2, "{deleted:?}");
    is_set(&client, (TOPIC, "segment-bytes"), "128MiB", None).await?;
    cluster.kill_all()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let policies = until("the policies", WAIT, || admin_policies(&client)).await?;
    ensure!(policies == [Policy { topics: 1, ..narrow }], "{policies:?}");

    for (refused, code) in [
        (admin.delete_policy("court.*").await, ErrorCode::UnknownPolicy),
        (admin.delete_policy("court *").await, ErrorCode::InvalidPolicy),
        (
            admin.set_policy(Policy::new("a?").set("segment-time", "1h")).await,
            ErrorCode::InvalidPolicy,
        ),
        (
            admin.set_policy(Policy::new("a").set("min-acks", "none")).await,
            ErrorCode::InvalidConfig,
        ),
        (
            admin.set_policy(Policy::new("a").set("retention-time", "1s")).await,
            ErrorCode::InvalidConfig,
        ),
        (admin.set_policy(Policy::new("a")).await, ErrorCode::InvalidConfig),
    ] {
        let refused = refused.err().with_context(|| format!("not refused with {code}"))?;
        ensure!(refused.code() == Some(code), "{code}: {refused}");
    }
    Ok(())
}

async fn admin_policies(client: &Client) -> Result<Vec<Policy>> {
    Ok(client.admin().list_policies().await?)
}

/// Lists the files under a directory of each node that contain `text`.
fn files_with(cluster: &Cluster, folder: &str, text: &str) -> Result<String> {
    let folders = cluster.nodes().iter().map(|node| node.dir().join("data").join(folder));
    let found = std::process::Command::new("grep").args(["-rlF", text]).args(folders).output()?;
    // A file may be renamed before it is read. In that case, fail so that the caller retries.
    let is_whole = matches!(found.status.code(), Some(0 | 1));
    ensure!(is_whole, "{}", String::from_utf8_lossy(&found.stderr));
    Ok(String::from_utf8(found.stdout)?)
}

/// Events that were deleted from the segments disappear from the disk entirely.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn events_leave_the_journal_in_time_though_nothing_more_is_written() -> Result<()> {
    const TEXT: &str = "the defendant lives in Elm Street";
    let mut options = ClusterOptions::default();
    let settings = ["storage.checkpoint-interval=1s", "storage.journal-time-kept=2s"];
    options.settings.extend(settings.map(str::to_owned));
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    client.publish(NewRecord::new(TOPIC, TEXT)).await?;
    cluster.kill_all()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    until("the event to leave the journals", WAIT, || async {
        let found = files_with(&cluster, "journal", TEXT)?;
        ensure!(found.is_empty(), "{found}");
        Ok(())
    })
    .await?;
    ensure!(
        !files_with(&cluster, "partitions", TEXT)?.is_empty(),
        "the text was not found in the segments, so the search proves nothing"
    );
    Ok(())
}
