//! Every release that supports format level 1 must open the data directory that
//! `tests/golden/data.sh` has written.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::NewRecord;
use quipu_testkit::{Cluster, ClusterOptions, package_dir, read_all};

use crate::cli::operator::Operator;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_data_directory_of_level_1_keeps_its_data_and_accepts_more() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions { nodes: 1, ..<_>::default() })?;
    let (archive, dir) = (package_dir().join("golden/level-1.tar.gz"), cluster.node(1).dir());
    std::fs::create_dir_all(dir)?;
    ensure!(Command::new("tar").arg("-xzf").arg(archive).current_dir(dir).status()?.success());
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let (client, operator) = (cluster.client().await?, Operator::of(&cluster)?);
    client.publish(NewRecord::new("fees", "100")).await?;
    cluster.node(1).terminate(Duration::from_secs(60)).await?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;

    let fees = read_all(&client, "fees").await?.into_iter().map(|record| record.value);
    ensure!(fees.eq((0..=100).map(|number| Some(number.to_string().into()))));
    let positions = client.admin().fetch_offsets("billing").await?;
    ensure!(positions.values().map(|it| it.offset).eq([50]), "{positions:?}");
    for (command, expected) in [
        ("sub people --from start --until end", "judge"),
        ("sub jobs --queue mail -n 1", "second"),
        ("policy list", "7GiB"),
        ("role list", "publish:fees"),
        ("schema list", "CaseFiled"),
        ("stream read cases 17", "filed"),
    ] {
        let ended = operator.run(&Vec::from_iter(command.split(' '))).await?.good()?;
        ensure!(ended.stdout.contains(expected), "{command}: {ended:?}");
    }
    cluster.end();
    Ok(())
}
