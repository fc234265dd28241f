//! Journals with missing or modified bytes. A torn tail is truncated, but earlier damage is not.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use quipu_testkit::replicas;

use crate::storage::bad_start::node::{
    TOPIC, cluster, gives_up, holds, is_refused, others_live, publish, recover,
};
use crate::storage::journal_files::{HEADER_BYTES, flip, frames, newest, used_bytes};

const RECORDS: usize = 400;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_in_the_middle_is_refused_and_a_torn_tail_is_cut() -> Result<()> {
    let (mut cluster, client) = cluster(1, RECORDS).await?;
    let data = cluster.node(1).dir().join("data");
    cluster.node(1).kill()?;
    let journal = newest(&data)?;
    let used = used_bytes(&journal)?;

    for (name, at) in [("a third", used / 3), ("half", used / 2), ("two thirds", used / 3 * 2)] {
        let at = within_a_record(&journal, at)?;
        flip(&journal, at)?;
        let phrases = [
            &*journal.display().to_string(),
            "is damaged at byte",
            "this node is not rebuilt: cluster.bootstrap lists no other node",
            "nothing was moved",
            &format!("quipu recover --dir {} --dry-run", data.display()),
        ];
        gives_up(&mut cluster, 1, &phrases)
            .await
            .with_context(|| format!("a bit flipped at {name} of the journal"))?;
        flip(&journal, at)?;
    }

    // A write interrupted by a crash: a header of this file whose last bytes are missing.
    append(&journal, &std::fs::read(&journal)?[..HEADER_BYTES - 3])?;
    recover(&mut cluster).await.context("a torn tail")?;
    ensure!(cluster.node(1).log().contains("ended in an incomplete write"), "{}", cluster.tails());
    publish(&client, RECORDS..RECORDS + 10).await?;
    holds(&client, RECORDS + 10).await?;

    // A write that never completed: garbage where the next frame would start.
    cluster.node(1).kill()?;
    let journal = newest(&data)?;
    append(&journal, &[0xA5; 100])?;
    recover(&mut cluster).await.context("garbage after the tail")?;
    holds(&client, RECORDS + 10).await?;

    // Files that are not journal files are ignored.
    cluster.node(1).kill()?;
    let folder = journal.parent().context("the journal file has no parent directory")?;
    std::fs::write(folder.join("notes.txt"), "not a journal")?;
    std::fs::write(folder.join("00000000000000000099.journal.new"), "unfinished")?;
    recover(&mut cluster).await.context("other files in the folder")?;
    holds(&client, RECORDS + 10).await
}

/// A follower loses more of its journal's tail than a crash can explain, as with a disk that
/// falsely reported a flush. The other nodes have the lost entries and must keep running regardless
/// of what the follower reports.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_lost_its_tail_harms_no_other_node() -> Result<()> {
    let (mut cluster, client) = cluster(3, 100).await?;
    replicas::are_identical(&cluster, TOPIC, 1).await?;
    let topic = client.admin().describe_topic(TOPIC).await?;
    let leader = topic.partitions.first().and_then(|partition| partition.leader);
    let controller = client.admin().describe_cluster().await?.controller;
    let follower = (1..=3).find(|id| Some(*id) != leader && Some(*id) != controller);
    let follower = follower.context("every node is the partition's leader or the controller")?;
    let data = cluster.node(follower).dir().join("data");
    cluster.node(follower).kill()?;
    let journal = newest(&data)?;
    torn(&journal, used_bytes(&journal)?.saturating_sub(4096))?;
    cluster.node(follower).start()?;
    publish(&client, 100..120).await.context("the other nodes continue")?;
    let healthy = cluster.wait_healthy().await;
    others_live(&mut cluster, follower)?;
    healthy.context("a follower without its tail")?;
    replicas::are_identical(&cluster, TOPIC, 1).await?;
    holds(&client, 120).await
}

/// A node that starts without its journal has lost its votes and acknowledgements.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_journal_that_is_gone_is_refused() -> Result<()> {
    let (mut cluster, client) = cluster(1, RECORDS).await?;
    let data = cluster.node(1).dir().join("data");
    cluster.node(1).kill()?;
    let folder = data.join("journal");
    let aside = data.with_file_name("journal-aside");
    std::fs::rename(&folder, &aside)?;
    is_refused(1, &data, "").await.context("no journal folder")?;
    let _ = std::fs::remove_dir_all(&folder);
    std::fs::create_dir(&folder)?;
    is_refused(1, &data, "").await.context("an empty journal folder")?;
    std::fs::remove_dir_all(&folder)?;
    let (mut other, _) = self::cluster(1, 10).await?;
    other.node(1).kill()?;
    std::fs::rename(other.node(1).dir().join("data/journal"), &folder)?;
    is_refused(1, &data, "and an empty journal/").await.context("another node's journal")?;
    std::fs::remove_dir_all(&folder)?;
    std::fs::rename(&aside, &folder)?;
    recover(&mut cluster).await.context("with its journal again")?;
    holds(&client, RECORDS).await
}

/// The node has no other replica to be rebuilt from, and must not start with a shorter log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_lost_its_newest_journal_file_does_not_start() -> Result<()> {
    let (mut cluster, client) = cluster(1, 40).await?;
    let data = cluster.node(1).dir().join("data");
    cluster.node(1).kill()?;
    let (journal, aside) = (newest(&data)?, data.with_file_name("newest-aside"));
    std::fs::rename(&journal, &aside)?;
    let phrases = [&*journal.display().to_string(), "is damaged or missing", "quipu recover --dir"];
    gives_up(&mut cluster, 1, &phrases).await?;
    std::fs::rename(&aside, &journal)?;
    recover(&mut cluster).await.context("with the file again")?;
    holds(&client, 40).await
}

/// Finds the next byte that belongs to a record. Damage elsewhere could go unnoticed, because the
/// padding between frames is never read.
fn within_a_record(file: &Path, at: u64) -> Result<u64> {
    let bytes = std::fs::read(file)?;
    let at = usize::try_from(at)?;
    let found = bytes[at..].windows(8).position(|window| window == b"xxxxxxxx");
    Ok(u64::try_from(at + found.context("no record follows the position")?)?)
}

/// Writes `tail` where the next frame would start. The last frame stays intact, because after a kill
/// it can be an acknowledged entry.
fn append(file: &Path, tail: &[u8]) -> Result<()> {
    let end = frames(file)?.last().context("the file has no frame")?.end;
    File::options().write(true).open(file)?.write_all_at(tail, end)?;
    Ok(())
}

/// Zeroes the file from `from` on, which can destroy acknowledged entries.
fn torn(file: &Path, from: u64) -> Result<()> {
    let used = used_bytes(file)?;
    ensure!(from < used, "nothing to tear off at {from} of {used}");
    let zeros = vec![0; usize::try_from(used - from)?];
    File::options().write(true).open(file)?.write_all_at(&zeros, from)?;
    Ok(())
}
