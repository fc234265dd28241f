//! Files that are short or missing when a node starts.

use super::*;
use crate::cli::operator::Operator;
use crate::storage::bad_start::node::gives_up;

/// Checks that `quipu doctor --dir` fails with a finding of this kind.
async fn doctor_finds(data: &Path, kind: &str) -> Result<()> {
    let dir = data.to_str().context("the path is not valid UTF-8")?;
    let ended = Operator::new()?.run(&["doctor", "--dir", dir, "-o", "json"]).await?;
    let report = ended.json()?;
    let findings = report["findings"].as_array().context("findings")?;
    ensure!(ended.code == Some(1) && findings.iter().any(|it| it["kind"] == kind), "{report}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_segments_and_tables_are_reported_and_restored_from_the_other_nodes() -> Result<()> {
    let mut options = ClusterOptions { nodes: 3, ..<_>::default() };
    let settings = [
        "cluster.shards-per-node=1",
        "storage.checkpoint-interval=300ms",
        "storage.scrub-interval=0s",
        "storage.journal-entries-kept=0",
    ];
    options.settings.extend(settings.map(str::to_owned));
    let mut cluster = Cluster::start_with(options).await?;
    let client = cluster.client().await?;
    client.admin().create_topic(NewTopic::new(TOPIC).set("segment-bytes", "1MiB")).await?;
    write(&client, 0..RECORDS).await?;
    let node = leader(&client).await? % 3 + 1;
    let data = cluster.node(node).dir().join("data");
    replicas::are_identical(&cluster, TOPIC, 1).await?;
    metrics::wait_for(&cluster, "quipu_shard_checkpoint_debt_bytes", &[], WAIT, |debt| debt == 0.0)
        .await?;
    let files = sealed(&mut cluster, node).await?;
    cluster.node(node).terminate(WAIT).await?;

    let (partitions, aside) = (data.join("partitions"), data.with_file_name("unmounted"));
    std::fs::rename(&partitions, &aside)?;
    doctor_finds(&data, "segment-missing").await?;
    gives_up(&mut cluster, node, &["partitions is missing or empty", "mount"]).await?;
    std::fs::rename(&aside, &partitions)?;

    // No client reads the lost offsets, and there is no scrub.
    let good = files[..2].iter().map(|path| Ok((path.clone(), std::fs::read(path)?)));
    let good: BTreeMap<PathBuf, Vec<u8>> = good.collect::<Result<_>>()?;
    std::fs::remove_file(&files[0])?;
    std::fs::write(&files[1], &good[&files[1]][..1000])?;
    doctor_finds(&data, "segment-missing").await?;
    cluster.node(node).start()?;
    are_whole(&good).await?;
    cluster.wait_healthy().await?;

    cluster.node(node).terminate(WAIT).await?;
    std::fs::remove_dir_all(data.join("meta"))?;
    doctor_finds(&data, "tables-damaged").await?;
    cluster.node(node).start()?;
    cluster.wait_healthy().await?;
    ensure!(data.join("quarantine").exists(), "the node was not rebuilt");
    replicas::are_identical(&cluster, TOPIC, 1).await?;
    read_all(&client, RECORDS).await
}
