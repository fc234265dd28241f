//! Every release must restore the backup that `tests/golden/backup.sh` has written.

use std::process::Command;

use anyhow::{Result, ensure};
use quipu_client::TopicPartition;
use quipu_testkit::{Cluster, package_dir, read_all};

use super::{expect, positions, register};
use crate::backup::cluster_of;
use crate::cli::operator::Operator;

async fn start() -> Result<(Cluster, Operator)> {
    let cluster = cluster_of(1).await?;
    let (archive, operator) =
        (package_dir().join("golden/backup-1.tar.gz"), Operator::of(&cluster)?);
    ensure!(
        Command::new("tar")
            .arg("-xzf")
            .arg(archive)
            .current_dir(operator.home())
            .status()?
            .success()
    );
    Ok((cluster, operator))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_of_version_1_is_restored_once_its_retention_is_chosen() -> Result<()> {
    let (cluster, operator) = start().await?;
    for (line, code, text) in [
        ("backup verify b --thorough", 0, "intact"),
        ("backup restore b --yes", 2, "delete most of fees;"),
        ("backup restore b --retention unchanged --dry-run", 0, "deletes about 100%"),
        ("backup restore b --retention 20000d --yes", 0, "only the settings of metrics"),
        ("topic describe fees", 0, "20000d"),
        ("topic describe metrics", 0, "36h"),
        ("sub people --from start --until end", 0, "judge"),
        ("sub jobs --queue mail -n 1", 0, "second"),
        ("stream read cases 17", 0, "filed"),
        ("policy list", 0, "7GiB"),
        ("role list", 0, "publish:fees"),
        ("user list", 0, "anna"),
        ("schema list", 0, "CaseFiled"),
    ] {
        expect(&operator, line, code, text).await?;
    }
    let client = cluster.client().await?;
    let fees = read_all(&client, "fees").await?.into_iter().map(|record| record.value);
    ensure!(fees.eq((0..100).map(|number| Some(number.to_string().into()))));
    let position = (TopicPartition::new("fees", 0), 50, String::new());
    assert_eq!(positions(&client, "billing").await?, [position]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: a variant of the previous test, on two clusters"]
async fn other_schemas_and_a_shorter_policy_in_the_cluster_need_a_decision() -> Result<()> {
    let (cluster, operator) = start().await?;
    let restore = "backup restore b --topic people --yes";
    expect(&operator, restore, 2, "1 (missing)").await?;
    register(&cluster.client().await?, "int").await?;
    expect(&operator, restore, 2, "1 (different)").await?;
    expect(&operator, &format!("{restore} --ignore-schemas"), 0, "cannot be decoded").await?;

    // In the backup, this policy keeps the topic `jobs` forever.
    let (_cluster, operator) = start().await?;
    expect(&operator, "policy set jobs* --config retention-time=1m", 0, "").await?;
    expect(&operator, "backup restore b --retention 20000d --yes", 0, "own policy jobs*").await?;
    expect(&operator, "topic describe jobs", 0, "20000d").await.map(drop)
}
