//! Walks the table of `docs/how-to/erase.md` that lists where a record or its key can be.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::{NewRecord, NewTopic};
use quipu_testkit::until;

use super::{Bench, MARKER, WAIT, marked};
use crate::archive::rig::{an_hour_ago, archived};

const PAGE: &str = include_str!("../../../../docs/how-to/erase.md");
const TOPICS: [&str; 2] = ["jobs", "jobs.dlq"];
const STORES: [&str; 2] = ["people", "people.snapshots"];
const ARCHIVED: &str = "ledger";
const SETTINGS: [&str; 5] = [
    "archive.check-interval=500ms",
    "audit.enabled=true",
    "storage.checkpoint-interval=500ms",
    "storage.retention-interval=200ms",
    "storage.journal-time-kept=1s",
];

#[derive(Clone, Copy, Debug)]
enum Removal {
    Erasure,
    Trim,
}

fn documented_places() -> Result<Vec<&'static str>> {
    let (_, table) = PAGE.split_once("| Place |").context("the table of places")?;
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    Ok(rows.filter_map(|row| row.split('|').nth(1)).map(str::trim).collect())
}

/// Gives each topic two events with the marker, and then one without.
async fn fill(bench: &Bench) -> Result<()> {
    for topic in TOPICS {
        bench.run(&format!("topic create {topic} --partitions 1")).await?;
        let producer = bench.client.producer().build()?;
        for key in [MARKER, MARKER, "Ford"] {
            drop(producer.enqueue(NewRecord::new(topic, key).key(key).header("name", key)).await?);
        }
        producer.flush().await?;
    }
    bench.run("queue create work --topic jobs --from start").await?;

    for store in STORES {
        bench.run(&format!("topic create {store} --partitions 1 --config streams=on")).await?;
        bench.run(&format!("stream append {store} {MARKER} {{}} --type Born")).await?;
        // The message of this failure has the stream's name.
        let conflict = ["stream", "delete", store, MARKER, "--expect", "7", "--yes"];
        let ended = bench.operator.run(&conflict).await?;
        ensure!(ended.stderr.contains("is at revision 1"), "{ended:?}");
        bench.run(&format!("stream delete {store} {MARKER} --yes")).await?;
        bench.run(&format!("stream append {store} Ford {{}} --type Born")).await?;
    }
    Ok(())
}

/// The same for [`ARCHIVED`]. Waits until an object has the marker.
async fn fill_archive(bench: &Bench, archive: &Path) -> Result<()> {
    bench.client.admin().create_topic(archived(NewTopic::new(ARCHIVED).partitions(1))).await?;
    let producer = bench.client.producer().build()?;
    for key in [MARKER, MARKER, "Ford"] {
        let record = NewRecord::new(ARCHIVED, key).key(key).timestamp(an_hour_ago());
        drop(producer.enqueue(record).await?);
    }
    producer.flush().await?;

    until("an upload", WAIT, || async move {
        ensure!(!marked(archive)?.is_empty(), "no object has the marker");
        Ok(())
    })
    .await
}

fn dead_letter(topic: &str, key: &str, offset: &str) -> NewRecord {
    NewRecord::new(topic, key)
        .key(key)
        .header("quipu-dlq-topic", "jobs")
        .header("quipu-dlq-partition", "0")
        .header("quipu-dlq-offset", offset)
}

async fn erase(bench: &Bench, location: &str) -> Result<()> {
    let start = format!("erase start --key {MARKER} --topic jobs,people,{ARCHIVED} --wait --yes");
    bench.expect(&format!("{start} --backup {location}"), 0, "erasure 1 is saved").await?;
    let exported = bench.run(&format!("export jobs --backup {location}")).await?;
    ensure!(exported.contains("Ford") && !exported.contains(MARKER), "{exported}");

    // Receivers had these records before the erasure. Only the second dead letter is stored.
    bench.client.publish(dead_letter("jobs.dlq", MARKER, "1")).await?;
    bench.client.publish(dead_letter("jobs.dlq", "Ford", "2")).await?;
    let letters = bench.events("jobs.dlq").await?;
    ensure!(letters.len() == 2, "{letters:?}");

    // Redrives into a store had read their dead letters too. Only the second copy is stored.
    for (key, origin) in [(MARKER, "people/0@0"), ("Ford", "people/0@2")] {
        let copy = NewRecord::new("people", key).key(key).header("quipu-redrive-count", "1");
        bench.client.enqueue(copy.header("quipu-redrive-origin", origin)).await?.await?;
    }
    Ok(())
}

async fn trim(bench: &Bench) -> Result<()> {
    for topic in TOPICS.into_iter().chain(STORES).chain([ARCHIVED]) {
        bench.run(&format!("topic trim {topic} -p 0 --before 2 --force --yes")).await?;
    }
    Ok(())
}

/// Waits until no file in a directory has the marker.
async fn becomes_clean(dir: &Path) -> Result<()> {
    ensure!(dir.is_dir(), "{dir:?} does not exist");
    until("clean files", WAIT, || async move {
        let found = marked(dir)?;
        ensure!(found.is_empty(), "these files have the marker: {found:?}");
        Ok(())
    })
    .await
}

async fn has_only_other_keys(bench: &Bench, command: &str) -> Result<()> {
    let text = bench.run(&format!("{command} --until end -o json")).await?;
    ensure!(text.contains("Ford") && !text.contains(MARKER), "{text}");
    Ok(())
}

async fn check(bench: &Bench, backups: &Path, archive: &Path, place: &str) -> Result<()> {
    let node = bench.cluster.nodes()[0].dir();
    match place {
        "segments" => becomes_clean(&node.join("data/partitions")).await,
        "journal" => becomes_clean(&node.join("data/journal")).await,
        "indexes" => becomes_clean(&node.join("data/index")).await,
        "audit log" => becomes_clean(&node.join("data/audit")).await,
        "other files of a node" => becomes_clean(node).await,
        "queues" => has_only_other_keys(bench, "sub jobs --queue work").await,
        "dead letters" => has_only_other_keys(bench, "replay jobs.dlq --from start").await,
        "snapshots of a store" => {
            has_only_other_keys(bench, "replay people.snapshots --from start").await
        }
        "archive" => becomes_clean(archive).await,
        "backups" => becomes_clean(backups).await,
        _ => bail!("this place needs a check"),
    }
}

async fn walk(removal: Removal) -> Result<()> {
    let archive = tempfile::tempdir()?;
    let archive_url = format!("archive.url={}", archive.path().display());
    let mut settings = SETTINGS.to_vec();
    settings.push(&archive_url);
    let bench = Bench::start(1, &settings).await?;

    let backups = tempfile::tempdir()?;
    // A search of encrypted files would prove nothing.
    let location = format!("{} --unencrypted", backups.path().display());
    Box::pin(fill(&bench)).await?;
    Box::pin(fill_archive(&bench, archive.path())).await?;
    bench.run(&format!("backup create {location}")).await?;
    ensure!(marked(backups.path())?.len() >= TOPICS.len() + STORES.len());

    match removal {
        Removal::Erasure => Box::pin(erase(&bench, &location)).await?,
        Removal::Trim => trim(&bench).await?,
    }
    bench.run(&format!("backup create {location}")).await?;
    bench.run(&format!("backup prune {location} --keep 0s --grace 0s")).await?;

    for place in documented_places()? {
        Box::pin(check(&bench, backups.path(), archive.path(), place)).await.context(place)?;
    }
    Ok(())
}

#[tokio::test]
async fn a_late_dead_letter_or_redrive_is_erased_only_within_the_reach_of_the_erasure() -> Result<()>
{
    let bench = Bench::start(1, &SETTINGS).await?;
    bench.run("topic create jobs --partitions 1").await?;
    bench.client.publish(NewRecord::new("jobs", MARKER).key(MARKER)).await?;
    bench.run(&format!("erase start --key {MARKER} --topic jobs --wait --yes")).await?;

    for (topic, expected) in [("jobs.dlq", 1), ("other", 2)] {
        bench.run(&format!("topic create {topic} --partitions 1")).await?;
        // Offset 1 is later than the erasure.
        for offset in ["0", "1"] {
            bench.client.publish(dead_letter(topic, MARKER, offset)).await?;
        }
        let letters = bench.events(topic).await?;
        ensure!(letters.len() == expected, "{topic}: {letters:?}");
    }

    for (topic, expected) in [("jobs", 1), ("other", 4)] {
        for origin in ["jobs/0@0", "jobs/0@1"] {
            let event = NewRecord::new(topic, MARKER).key(MARKER);
            bench.client.publish(event.header("quipu-redrive-origin", origin)).await?;
        }
        let events = bench.events(topic).await?;
        ensure!(events.len() == expected, "{topic}: {events:?}");
    }
    Ok(())
}

#[tokio::test]
async fn an_erasure_reaches_the_backups_of_a_former_cluster() -> Result<()> {
    let old = Bench::start(1, &[]).await?;
    let backups = tempfile::tempdir()?;
    let location = format!("{} --unencrypted", backups.path().display());
    for key in [MARKER, "Ford"] {
        old.run(&format!("pub jobs x --key {key} --create")).await?;
    }
    old.run(&format!("backup create {location}")).await?;
    let former = old.client.cluster_id().context("the cluster's id")?;
    let new = Bench::start(1, &[]).await?;
    new.run(&format!("backup restore {location} --yes")).await?;

    let start = format!("erase start --key {MARKER} --topic jobs --yes");
    new.run(&format!("{start} --backup {location} --former-cluster {former}")).await?;

    let exported = new.run(&format!("export jobs --backup {location}")).await?;
    ensure!(exported.contains("Ford") && !exported.contains(MARKER), "{exported}");
    Ok(())
}

#[tokio::test]
async fn no_place_has_a_record_or_its_key_after_an_erasure_or_a_trim() -> Result<()> {
    for removal in [Removal::Erasure, Removal::Trim] {
        Box::pin(walk(removal)).await.with_context(|| format!("{removal:?}"))?;
    }
    Ok(())
}
