//! `quipu backup create`, `list`, `verify` and `prune`.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_client::{Client, Codec, NewRecord, NewTopic};
use quipu_testkit::{Cluster, ClusterOptions, replicas, until};

use super::{cluster_of, create, data_files, expect, newest, publish, saved_records};
use crate::cli::operator::Operator;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_second_backup_uploads_only_new_offsets_also_from_another_leader() -> Result<()> {
    let mut cluster = cluster_of(3).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    let location = operator.home().join("saved");
    client.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;
    let leader = replicas::preferred_leader(&client, "fees").await?;
    publish(&client, "fees", 0..500).await?;
    let first = create(&operator, &location).await?;
    ensure!(first["uploaded_bytes"] == first["bytes"], "{first}");

    cluster.node(leader).kill()?;
    publish(&client, "fees", 500..520).await?;
    create(&operator, &location).await?;
    let (_, manifest) = newest(&location).await?;
    let objects = manifest.objects().filter(|it| it.0.name == "fees");
    let ranges = Vec::from_iter(objects.map(|(_, _, it)| it.start.get()..it.end.get()));
    ensure!(ranges == [0..500, 500..520], "{ranges:?}");
    ensure!(data_files(&location).await?.len() == manifest.objects().count());
    let values = saved_records(&location, "fees").await?.into_iter().filter_map(|it| it.2.value);
    ensure!(values.eq((0..520).map(|number| format!("value-{number}"))));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flipped_byte_is_named_and_the_next_backup_copies_its_offsets_again() -> Result<()> {
    let cluster = cluster_of(1).await?;
    let (client, operator) = (cluster.client().await?, &Operator::of(&cluster)?);
    let location = operator.home().join("saved");
    client.admin().create_topic(NewTopic::new("fees").partitions(2)).await?;
    publish(&client, "fees", 0..2_000).await?;
    expect(operator, "backup verify saved", 3, "does not exist").await?;
    expect(operator, "backup verify .", 3, "has no complete backup").await?;
    expect(operator, "backup create saved --keep soon", 2, "--keep").await?;
    let first = create(operator, &location).await?;
    let time = first["taken_at"].as_str().context("no time")?;
    expect(operator, "backup verify saved --at 1d", 3, time).await?;
    expect(operator, "backup list .", 0, "give the location ./saved").await?;

    let file = data_files(&location).await?.remove(0);
    let name = file.strip_prefix(&location)?.to_string_lossy();
    let mut content = std::fs::read(&file)?;
    content[15] ^= 1;
    std::fs::write(&file, content)?;
    expect(operator, "backup verify saved", 0, "is complete").await?;

    // A forged erasure fails the check, but does not stop it.
    let (repository, _) = newest(&location).await?;
    let erasures = location.join(repository.cluster().to_string()).join("erasures");
    std::fs::create_dir_all(&erasures)?;
    let (key_id_start, _) = name.rmatch_indices('.').nth(1).context("no key id")?;
    let forged = format!("9-0.json.zst{}", &name[key_id_start..]);
    std::fs::write(erasures.join(&forged), "forged")?;
    expect(operator, "backup verify saved", 1, &format!("{forged} is damaged")).await?;
    expect(operator, "backup verify saved --thorough", 1, &name).await?;
    std::fs::remove_dir_all(erasures)?;

    expect(operator, "backup list saved", 0, "damaged").await?;
    expect(operator, "backup prune saved --keep 0s", 1, "nothing was pruned").await?;

    create(operator, &location).await?;
    expect(operator, "backup verify saved --thorough", 0, "is intact").await?;
    ensure!(saved_records(&location, "fees").await?.len() == 2_000);
    expect(operator, "backup prune saved --keep 0s --grace 0s --dry-run", 0, time).await?;
    expect(operator, &format!("backup verify saved --at {time}"), 1, &name).await?;
    expect(operator, "backup prune saved --keep 0s", 0, "deleted 1 backup and 0 objects").await?;
    expect(operator, "backup create saved --exclude f* --keep 0s --grace 0s", 0, "and 3 objects")
        .await?;
    ensure!(!file.exists() && saved_records(&location, "fees").await?.is_empty());
    Ok(())
}

/// Creates the topic `fees` with one partition, and with records of 512 KiB.
async fn fill(client: &Client, records: usize) -> Result<()> {
    client.admin().create_topic(NewTopic::new("fees").partitions(1)).await?;
    let producer = client.producer().compression(Codec::None).build()?;
    for _ in 0..records {
        drop(producer.enqueue(NewRecord::new("fees", vec![7; 512 << 10])).await?);
    }
    producer.flush().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: copies 60 MiB at a limited rate"]
async fn a_backup_keeps_its_objects_when_it_is_stopped_and_when_a_node_is_killed() -> Result<()> {
    let mut options = ClusterOptions::default();
    options.settings.push("limits.catch-up-rate=4MiB".to_owned());
    let mut cluster = Cluster::start_with(options).await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    let location = &operator.home().join("saved");
    fill(&client, 120).await?;
    let leader = replicas::preferred_leader(&client, "fees").await?;
    let args = ["backup", "create", "saved", "--exclude", "__*"];
    let uploaded = |count| {
        until("an upload", Duration::from_secs(90), move || async move {
            ensure!(data_files(location).await?.len() >= count);
            Ok(())
        })
    };

    let stopped = operator.command(&args)?.spawn()?;
    uploaded(2).await?;
    quipu_testkit::signal::terminate(stopped.id().context("the command has exited")?)?;
    let stderr = String::from_utf8(stopped.wait_with_output().await?.stderr)?;
    ensure!(stderr.contains("run the command again to continue"), "{stderr}");
    expect(&operator, "backup verify saved", 3, "has no complete backup").await?;

    let kill = async { uploaded(3).await.and_then(|()| cluster.node(leader).kill()) };
    let (ended, ()) = tokio::try_join!(operator.run(&args), kill)?;
    ensure!(ended.good()?.stderr.contains("continuing from a new backup point"));
    // The signal may arrive between an upload and its entry in the progress file.
    ensure!((4..=5).contains(&data_files(location).await?.len()));
    ensure!(saved_records(location, "fees").await?.len() == 120);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: mounts a disk image"]
async fn a_full_disk_fails_the_backup_and_leaves_the_earlier_one_needs_root() -> Result<()> {
    let cluster = cluster_of(1).await?;
    let (client, operator) = (cluster.client().await?, &Operator::of(&cluster)?);
    let home = operator.home();
    let disk = quipu_testkit::Image::create(home.join("image"), home.join("disk"), 64 << 20)?;
    let first = create(operator, "disk/saved").await?;
    fill(&client, 8).await?;
    let ballast = disk.mounted().join("ballast");
    let mut file = std::fs::File::create(&ballast)?;
    ensure!(std::io::copy(&mut std::io::repeat(1), &mut file).is_err());
    file.set_len(file.metadata()?.len() - (1 << 20))?;
    expect(operator, "backup create disk/saved", 1, "free some space").await?;
    let time = first["taken_at"].as_str().context("no time")?;
    expect(operator, "backup verify disk/saved --thorough", 0, time).await?;
    file.set_len(0)?;
    create(operator, "disk/saved").await?;
    ensure!(saved_records(home.join("disk/saved"), "fees").await?.len() == 8);
    Ok(())
}
