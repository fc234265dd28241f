//! Backup, restore, export and erasure.

mod clients;
mod create;
pub(crate) mod erase;
mod export;
mod keys;
mod point;
mod restore;
mod state;
pub(crate) mod transactions;

use std::ops::Range;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use futures::TryStreamExt;
use quipu_backup::{Manifest, PartitionReader, Repository, Vault};
use quipu_client::{Client, NewRecord};
use quipu_objects::Objects;
use quipu_testkit::{Cluster, ClusterOptions};
use quipu_types::Offset;
use quipu_types::record::Record;
use serde_json::Value;

use crate::cli::operator::{Ended, Operator, backup_key_file};

/// Runs a command, and checks its exit code and that it prints `text` on either stream.
pub(crate) async fn expect(
    operator: &Operator,
    line: &str,
    code: i32,
    text: &str,
) -> Result<Ended> {
    let ended = operator.run(&Vec::from_iter(line.split(' '))).await?;
    let has_text = ended.stderr.contains(text) || ended.stdout.contains(text);
    ensure!(
        ended.code == Some(code) && has_text,
        "{line}: expected {code} and {text:?}: {ended:?}"
    );
    Ok(ended)
}

async fn cluster_of(nodes: u64) -> Result<Cluster> {
    Cluster::start_with(ClusterOptions { nodes, ..ClusterOptions::default() }).await
}

/// Publishes `value-N` with the key `key-N` for each number.
async fn publish(client: &Client, topic: &str, numbers: Range<u64>) -> Result<()> {
    let producer = client.producer().build()?;
    for number in numbers {
        let record = NewRecord::new(topic, format!("value-{number}")).key(format!("key-{number}"));
        drop(producer.enqueue(record).await?);
    }
    producer.flush().await?;
    Ok(())
}

/// Runs `quipu backup create`, and returns its report.
async fn create(operator: &Operator, location: impl AsRef<Path>) -> Result<Value> {
    let location = location.as_ref().to_string_lossy();
    operator.run(&["backup", "create", &location, "-o", "json"]).await?.good()?.json()
}

async fn newest(location: impl AsRef<Path>) -> Result<(Repository, Manifest)> {
    let objects = Objects::open(&location.as_ref().to_string_lossy()).await?;
    let key = std::fs::read_to_string(backup_key_file())?.parse()?;
    let repository = Repository::open(Vault::new(objects, Some(key)), None).await?;
    let manifest = repository.manifest(repository.choose(None).await?).await?;
    Ok((repository, manifest))
}

/// A topic's records in the newest backup, with their partitions and offsets.
pub(crate) async fn saved_records(
    location: impl AsRef<Path>,
    topic: &str,
) -> Result<Vec<(u32, Offset, Record)>> {
    let (repository, manifest) = newest(location).await?;
    let (erasures, mut records) = (repository.later_erasures(&manifest).await?, Vec::new());
    for (_, id, partition) in manifest.partitions().filter(|it| it.0.name == topic) {
        let mut reader = PartitionReader::new(&repository, id, partition, &erasures, Offset::ZERO);
        while let Some(batch) = reader.next().await? {
            for record in quipu_compression::records(&batch, usize::MAX)? {
                let (offset, record) = record?;
                records.push((id.index.get(), offset, record));
            }
        }
    }
    Ok(records)
}

/// The data objects of all backups in a directory, largest first.
async fn data_files(location: impl AsRef<Path>) -> Result<Vec<PathBuf>> {
    let objects = Objects::open(&location.as_ref().to_string_lossy()).await?;
    let mut files: Vec<_> = objects.list("").try_collect().await?;
    files.retain(|it| it.name.contains("/data/"));
    files.sort_by_key(|it| std::cmp::Reverse(it.bytes));
    Ok(files.iter().map(|it| location.as_ref().join(&it.name)).collect())
}
