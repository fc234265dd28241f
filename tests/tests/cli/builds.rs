//! Build digests in `quipu --version`, `quipu cluster info` and `quipu doctor`.

use std::io::Write;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_testkit::{Cluster, ClusterOptions, quipu_binary, until};

use crate::cli::operator::Operator;

const WAIT: Duration = Duration::from_secs(60);

async fn sha256sum(file: &Path) -> Result<String> {
    let output = tokio::process::Command::new("sha256sum").arg(file).output().await?;
    Ok(String::from_utf8(output.stdout)?.get(..64).context("sha256sum failed")?.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: copies and hashes the binary"]
async fn a_node_that_runs_another_binary_is_named() -> Result<()> {
    let mut cluster = Cluster::prepare(ClusterOptions::default())?;
    let operator = Operator::of(&cluster)?;
    let changed = operator.home().join("quipu");
    std::fs::copy(quipu_binary()?, &changed)?;
    std::fs::File::options().append(true).open(&changed)?.write_all(b"changed")?;
    let (released, other) = (sha256sum(&quipu_binary()?).await?, sha256sum(&changed).await?);
    cluster.node(2).set_binary(changed.clone());
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    // A package upgrade replaces the file, but not the running code.
    std::fs::remove_file(&changed)?;
    std::os::unix::fs::symlink(quipu_binary()?, &changed)?;

    let version = operator.run(&["--version", "-o", "json"]).await?.good()?.json()?;
    ensure!(version["build_digest"] == released, "{version}");
    let reports = async |digests: [&String; 3]| {
        until("every node reports its digest", WAIT, || async {
            let info = operator.run(&["cluster", "info", "-o", "json"]).await?.good()?.json()?;
            let is_right = (0..3).all(|it| info["nodes"][it]["build_digest"] == *digests[it]);
            ensure!(is_right, "{info}");
            Ok(info)
        })
        .await
    };
    let info = reports([&released, &other, &released]).await?;
    let named = format!("{} on node 2", &other[..16]);
    ensure!(info["build_mismatch"].as_str().is_some_and(|it| it.contains(&named)), "{info}");
    let table = operator.run(&["cluster", "info"]).await?.good()?;
    ensure!(table.stdout.contains(&released[..16]) && table.stderr.contains(&named), "{table:?}");
    let doctor = operator.run(&["doctor"]).await?;
    ensure!(doctor.code == Some(1) && doctor.stdout.contains(&named), "{doctor:?}");

    cluster.node(2).terminate(WAIT).await?;
    cluster.node(2).start()?;
    cluster.wait_healthy().await?;
    let info = reports([&released; 3]).await?;
    ensure!(info["build_mismatch"].is_null(), "{info}");
    cluster.end();
    Ok(())
}
