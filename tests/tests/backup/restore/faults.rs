//! A restore that fails serves nothing, and the next run continues it.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use quipu_client::{Codec, ErrorCode, NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions, Image};

use super::{WAIT, checksums, expect, send_first_batch};
use crate::backup::{cluster_of, create, data_files, newest, publish};
use crate::cli::operator::Operator;

async fn is_not_served(cluster: &Cluster, topic: &str) -> Result<()> {
    let sent = send_first_batch(cluster, topic).await;
    let code = ErrorCode::TopicRestoring.name();
    ensure!(sent.as_ref().is_err_and(|error| format!("{error:#}").contains(code)), "{sent:?}");
    Ok(())
}

/// Backs up 150 batches in 3 partitions, each of which needs several requests.
async fn large_backup(nodes: u64, location: &Path) -> Result<Cluster> {
    let source = cluster_of(nodes).await?;
    let client = source.client().await?;
    client.admin().create_topic(NewTopic::new("fees").partitions(3)).await?;
    let producer = client.producer().compression(Codec::None).build()?;
    for number in 0..150_u8 {
        let record = NewRecord::new("fees", vec![number; 100 << 10]);
        drop(producer.enqueue(record.partition((number % 3).into())).await?);
    }
    producer.flush().await?;
    create(&Operator::of(&source)?, location).await?;
    Ok(source)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_incomplete_or_foreign_backup_is_named_and_nothing_of_it_is_served() -> Result<()>
{
    let (source, target) = tokio::try_join!(cluster_of(1), cluster_of(1))?;
    let (client, operator) = (source.client().await?, Operator::of(&target)?);
    let location = operator.home().join("b");
    client.admin().create_topic(NewTopic::new("fees")).await?;
    client.admin().create_topic(NewTopic::new("fines").set("retention-time", "unlimited")).await?;
    publish(&client, "fees", 0..500).await?;
    send_first_batch(&source, "fines").await?;
    create(&Operator::of(&source)?, &location).await?;
    let (saved, id) = (checksums(&client, "fees").await?, newest(&location).await?.0.cluster());
    let data = data_files(&location).await?.remove(0);
    let mut manifests = fs::read_dir(location.join(format!("{id}/backups")))?;
    let manifest = manifests.next().context("a manifest")??.path();

    let restore = "backup restore b --yes --offset-gap 0";
    for (path, if_missing) in [(&manifest, (3, "no complete backup")), (&data, (1, "is missing"))] {
        let (intact, name) = (fs::read(path)?, path.file_name().context("a name")?.display());
        fs::write(path, &intact[..intact.len() / 2])?;
        expect(&operator, restore, 1, &format!("{name} is damaged")).await?;
        fs::remove_file(path)?;
        expect(&operator, restore, if_missing.0, if_missing.1).await?;
        fs::write(path, intact)?;
    }
    create(&operator, &location).await?;
    expect(&operator, restore, 2, "--cluster").await?;
    expect(&operator, restore, 2, " topic(s) and ").await?;
    let restored = target.client().await?;
    ensure!(restored.admin().describe_topic("fees").await.is_err_and(|it| it.is_not_found()));

    // Only reading the object finds this damage.
    let flip = || -> Result<()> {
        let mut content = fs::read(&data)?;
        content[100] ^= 1;
        Ok(fs::write(&data, content)?)
    };
    let restore = format!("{restore} --cluster {id}");
    flip()?;
    expect(&operator, &restore, 1, "fails authentication").await?;
    is_not_served(&target, "fines").await?;
    expect(&operator, "cluster health", 0, "2 topics are not served").await?;
    expect(&operator, "topic list", 0, "restoring").await?;
    expect(&operator, "backup create c", 6, "is being restored").await?;
    flip()?;
    publish(&client, "fees", 500..510).await?;
    create(&Operator::of(&source)?, &location).await?;
    expect(&operator, &format!("{restore} --at 2099-01-01"), 6, "another restore").await?;
    expect(&operator, &restore, 0, "continuing").await?;
    assert_eq!(checksums(&restored, "fees").await?, saved);
    let repeated = send_first_batch(&target, "fines").await?;
    ensure!(repeated.is_duplicate && repeated.base_offset == Some(0), "{repeated:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_unfinished_topic_is_not_backed_up_and_not_continued_after_an_erasure() -> Result<()> {
    let cluster = cluster_of(1).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    client.admin().create_topic(NewTopic::new("fees")).await?;
    publish(&client, "fees", 0..5).await?;
    create(&operator, "b").await?;
    let data = data_files(&operator.home().join("b")).await?.remove(0);
    let (intact, restore) = (fs::read(&data)?, "backup restore b --topic fees --as old --yes");
    fs::write(&data, vec![0; intact.len()])?;
    expect(&operator, restore, 1, "fails authentication").await?;
    fs::write(&data, intact)?;
    expect(&operator, "erase start --key key-1 --topic fees --wait --yes", 0, "").await?;
    expect(&operator, "backup create b", 0, "omits topic old").await?;
    ensure!(newest(&operator.home().join("b")).await?.1.topic("old").is_none());
    expect(&operator, restore, 6, "erased since").await?;
    client.admin().delete_topic("old").await?;
    expect(&operator, restore, 0, "restored 1 topic").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits for several elections"]
async fn a_second_run_completes_after_the_command_and_leaders_were_killed() -> Result<()> {
    let mut target = Cluster::prepare(ClusterOptions::default())?;
    let operator = Operator::of(&target)?;
    let source = large_backup(3, &operator.home().join("b")).await?;
    let saved = checksums(&source.client().await?, "fees").await?;
    source.end();
    // Without a majority, the command cannot finish before it is killed.
    for node in [1, 2] {
        target.node(node).arm("shard.move.import.after=5*off->crash");
    }
    target.start_all()?;
    target.wait_healthy().await?;
    let mut first =
        operator.command(&["backup", "restore", "b", "--yes", "--offset-gap=0"])?.spawn()?;
    for node in [1, 2] {
        target.node(node).wait_exit(WAIT).await?;
    }
    first.kill().await?;

    target.node(1).arm("shard.move.import.after=115*off->crash");
    target.start_all()?;
    expect(&operator, "backup restore b --yes --offset-gap 0", 0, "continuing").await?;
    target.node(1).wait_exit(WAIT).await?;
    target.start_all()?;
    assert_eq!(checksums(&target.client().await?, "fees").await?, saved);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: the command waits for disk space before it fails"]
async fn a_full_disk_stops_a_restore_until_it_has_space_needs_root() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let disk = Image::create(dir.path().join("image"), dir.path().join("disk"), 256 << 20)?;
    let options =
        ClusterOptions { nodes: 1, dir: Some(disk.mounted().join("cluster")), ..<_>::default() };
    let target = Cluster::start_with(options).await?;
    let (operator, filler) = (Operator::of(&target)?, disk.mounted().join("filler"));
    let source = large_backup(1, &operator.home().join("b")).await?;
    // A node needs a tenth of this disk, so only a part of the backup fits.
    let space = rustix::fs::statvfs(disk.mounted())?;
    let (bytes, flags) = (space.f_bavail * space.f_frsize, rustix::fs::FallocateFlags::empty());
    rustix::fs::fallocate(fs::File::create(&filler)?, flags, 0, bytes - (30 << 20))?;
    let failed = operator.run(&["backup", "restore", "b", "--yes", "--offset-gap=0"]).await?;
    ensure!(failed.code != Some(0) && failed.stderr.contains("add disk space"), "{failed:?}");
    fs::remove_file(filler)?;
    is_not_served(&target, "fees").await?;
    expect(&operator, "backup restore b --yes --offset-gap 0", 0, "continuing").await?;
    let saved = checksums(&source.client().await?, "fees").await?;
    assert_eq!(checksums(&target.client().await?, "fees").await?, saved);
    Ok(())
}
