//! Journals that are damaged where no other node can repair them. The intact data is kept, and each
//! lost event is reported.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use quipu_client::{NewRecord, NewTopic, Record};
use quipu_testkit::{Cluster, metrics, read_all, replicas, until};
use serde_json::Value;

use super::{TOPIC, WAIT, counts, data, publish, recover, said, started, started_with};
use crate::cli::operator::Operator;
use crate::storage::journal_files::{HEADER_BYTES, flip, newest, used_bytes};

/// The first bytes of an entry's frame (`docs/formats/journal.md`).
const ENTRY: &[u8] = b"QJF\xB1\x02";
/// Payloads that a line of JSON could change.
const SPACED_JSON: &str = "{\n\t\"fee\": 1.50\n}";
const BINARY: &[u8] = b"\xff\0\n";

/// In the first case a checkpoint covers everything that is damaged. In the second, the damaged
/// events exist only in the journal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_only_node_continues_after_a_byte_of_its_journal_flipped() -> Result<()> {
    let mut cluster = started_with(1, &["storage.checkpoint-interval=300ms"]).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC)).await?;
    publish(&client, 0..200).await?;
    client.admin().commit_offsets("desk", [(TOPIC, 0, 150)]).await?;
    metrics::wait_for(&cluster, "quipu_shard_checkpoint_debt_bytes", &[], WAIT, |debt| debt == 0.0)
        .await?;
    cluster.node(1).kill()?;
    let data = data(&mut cluster, 1);
    damage(&data, 2, 3)?;
    cluster.node(1).start()?;
    ensure!(
        !cluster.node(1).wait_exit(WAIT).await?.success(),
        "the node must not start with a damaged journal"
    );
    ensure!(cluster.node(1).log().contains("quipu recover --dir"), "{}", cluster.tails());

    let report = look(&[&data])?;
    let why = report["survivors"][0]["damage"].as_str().unwrap_or_default();
    ensure!(why.contains("is damaged at byte"), "{report}");
    let of_events = lost(&report)?;
    ensure!(of_events.is_empty(), "{report}");
    // Wherever the command is interrupted, it can be run again.
    for point in ["journal.replace.before", "journal.replace.after"] {
        let killed = recover(&[&data], &["--yes"], Some(&format!("{point}=crash")))?;
        ensure!(killed.status.code().is_none(), "{point}: {}", said(&killed));
    }
    let done = recover(&[&data], &["--yes"], None)?;
    ensure!(done.status.success(), "{}", said(&done));

    cluster.node(1).set_flag("storage.checkpoint-interval=10m");
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    ensure!(
        read_all(&client, TOPIC).await?.len() == 200,
        "all events must survive, because a checkpoint covered them"
    );
    let group = client.admin().describe_group("desk").await?;
    ensure!(group.partitions.first().and_then(|it| it.committed) == Some(150), "{group:?}");
    publish(&client, 200..220).await?;
    first_checkpoint(&cluster).await?;
    for begin in (220..500).step_by(20) {
        publish(&client, begin..begin + 20).await?;
    }
    client.publish(NewRecord::new(TOPIC, SPACED_JSON).key(BINARY).header("seal", BINARY)).await?;
    client.publish(NewRecord::new(TOPIC, BINARY)).await?;
    cluster.node(1).kill()?;
    damage(&data, 3, 4)?;
    let report = look(&[&data])?;
    let lost = lost(&report)?;
    let [(_, kept, readable)] = lost.as_slice() else { anyhow::bail!("{report}") };
    ensure!((200..500).contains(kept) && *readable > 0 && kept + readable < 502, "{report}");
    let saved = data.with_file_name("saved.jsonl");
    let args = ["--yes", "--save-events", saved.to_str().context("the path is not valid UTF-8")?];
    let done = recover(&[&data], &args, None)?;
    ensure!(done.status.success(), "{}", said(&done));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    let count = read_all(&client, TOPIC).await?.len();
    ensure!(u64::try_from(count)? == *kept, "{count} events, not {kept}");
    republish(&cluster, &saved).await?;
    let events = read_all(&client, TOPIC).await?;
    ensure!(u64::try_from(events.len())? == kept + readable, "{} events", events.len());
    check_republished(&events)?;
    publish(&client, 500..520).await?;

    // Now lose the journal's disk, so that only the last checkpoint remains.
    cluster.node(1).kill()?;
    std::fs::remove_dir_all(data.join("journal"))?;
    let refused = recover(&[&data], &["--yes"], None)?;
    ensure!(said(&refused).contains("--without-journal"), "{}", said(&refused));
    let done = recover(&[&data], &["--yes", "--without-journal"], None)?;
    ensure!(done.status.success(), "{}", said(&done));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let left = read_all(&cluster.client().await?, TOPIC).await?.len();
    ensure!((200..=522).contains(&left), "{left} events");
    cluster.end();
    Ok(())
}

/// The numbers are in order, without those of the damaged batch, and no byte has changed.
fn check_republished(events: &[Record]) -> Result<()> {
    let [numbered @ .., spaced, binary] = events else { anyhow::bail!("too few events") };
    let mut numbers = Vec::new();
    for event in numbered {
        let value = event.value.as_deref().context("the event has no value")?;
        numbers.push(std::str::from_utf8(value)?.parse::<u64>()?);
    }
    ensure!(numbers.is_sorted_by(|a, b| a < b) && numbers.last() == Some(&499), "{numbers:?}");

    ensure!(spaced.value.as_deref() == Some(SPACED_JSON.as_bytes()), "{spaced:?}");
    ensure!(spaced.key.as_deref() == Some(BINARY), "{spaced:?}");
    ensure!(spaced.header("seal").flatten().is_some_and(|it| it == BINARY), "{spaced:?}");
    ensure!(binary.value.as_deref() == Some(BINARY), "{binary:?}");
    Ok(())
}

/// Publishes the saved events with the commands of the guide.
async fn republish(cluster: &Cluster, saved: &Path) -> Result<()> {
    let guide = include_str!("../../../../docs/how-to/recover.md");
    let block = guide.split("```").find(|it| it.contains("$ quipu import"));
    let script = block.context("the guide has no import")?.trim_start_matches("console");
    let script = script.replace("$ ", "").replace("/var/tmp/lost.jsonl", &saved.to_string_lossy());
    let (preparation, import) = script.split_once("quipu ").context("the guide has no command")?;

    let operator = Operator::of(cluster)?;
    let mut shell = tokio::process::Command::new("sh");
    let status = shell.args(["-ec", preparation]).current_dir(operator.home()).status().await?;
    ensure!(status.success(), "{preparation}: {status}");
    operator.run(&Vec::from_iter(import.split_whitespace())).await?.good()?;
    Ok(())
}

/// Each journal is damaged at a different position, and no node can rebuild another.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: half a minute; a quick test recovers one damaged node"]
async fn three_nodes_whose_journals_are_all_damaged_continue_with_the_best_of_each_shard()
-> Result<()> {
    let mut cluster = started(3).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).partitions(3).replication(3)).await?;
    for begin in (0..300).step_by(20) {
        publish(&client, begin..begin + 20).await?;
    }
    replicas::are_identical(&cluster, TOPIC, 3).await?;
    let mut expected = counts(&client).await?;
    let mut dirs = Vec::new();
    for node in 1..=3 {
        cluster.node(node).kill()?;
        dirs.push(data(&mut cluster, node));
    }
    for (dir, part) in dirs.iter().zip([3, 4, 5]) {
        damage(dir, part, 6)?;
    }
    let dirs: Vec<_> = dirs.iter().collect();
    let report = look(&dirs)?;
    ensure!(report["lost_nodes"] == serde_json::json!([]), "{report}");
    for (partition, kept, _) in lost(&report)? {
        expected.insert(partition, usize::try_from(kept)?);
    }
    let done = recover(&dirs, &["--yes"], None)?;
    ensure!(done.status.success(), "{}", said(&done));
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let client = cluster.client().await?;
    let found = counts(&client).await?;
    ensure!(found == expected, "{found:?}, not {expected:?}");
    publish(&client, 300..320).await?;
    cluster.end();
    Ok(())
}

/// Waits for the first checkpoint of the topic's shard. It follows a start within seconds, whatever
/// the interval, and could cover the entry that a test damages.
pub(super) async fn first_checkpoint(cluster: &Cluster) -> Result<()> {
    let topic = cluster.client().await?.admin().describe_topic(TOPIC).await?;
    let shard = format!("shard=\"{}\"", topic.partitions[0].shard);
    until("the first checkpoint", WAIT, async || {
        let metric = "quipu_shard_checkpoint_seconds_count";
        ensure!(metrics::sum(cluster, metric, &[&shard]).await? > 0.0);
        Ok(())
    })
    .await
}

/// Flips a byte of an entry at about `part`/`of` of the way through the newest journal file.
pub(super) fn damage(data: &Path, part: usize, of: usize) -> Result<()> {
    let journal = newest(data)?;
    let bytes = std::fs::read(&journal)?;
    let about = usize::try_from(used_bytes(&journal)?)? / of * part;
    let entry = bytes[about..].windows(ENTRY.len()).position(|window| window == ENTRY);
    let entry = about + entry.context("no entry follows the position")?;
    flip(&journal, u64::try_from(entry + HEADER_BYTES + 1)?)
}

/// Returns the command's dry-run report.
pub(super) fn look(dirs: &[&std::path::PathBuf]) -> Result<Value> {
    let looked = recover(dirs, &["--dry-run", "-o", "json"], None)?;
    ensure!(looked.status.success(), "{}", said(&looked));
    Ok(serde_json::from_slice(&looked.stdout)?)
}

/// Lists the partitions that lost events: the index, the first lost offset, and the number of
/// further events that are still readable.
pub(super) fn lost(report: &Value) -> Result<Vec<(u32, u64, u64)>> {
    let shards = report["shards"].as_array().context("shards")?;
    let lost = shards.iter().filter_map(|shard| shard["lost"]["partitions"].as_array());
    let events = lost.flatten().map(|it| {
        let name = it["partition"].as_str().context("the partition has no name")?;
        let index = name.rsplit('/').next().context("topic/index")?.parse()?;
        let number = |key: &str| it[key].as_u64().context("the field is not a number");
        Ok((index, number("first_offset")?, number("readable")?))
    });
    events.collect()
}
