//! Data directories of another cluster, and outdated copies of a data directory.

use anyhow::{Context, Result, ensure};

use crate::storage::bad_start::directory::swap;
use crate::storage::bad_start::node::{cluster, copy, gives_up, holds, publish, recover};
use crate::storage::bad_start::version::{Version, resealed};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: 20 s; a quick test has a directory of another cluster"]
async fn a_name_of_another_cluster_does_not_join() -> Result<()> {
    let (mut cluster, client) = cluster(3, 50).await?;
    let data = cluster.node(3).dir().join("data");
    cluster.node(3).kill()?;
    let path = data.join("VERSION");
    let own = std::fs::read_to_string(&path)?;
    let (ours, theirs) = (Version::read(&data)?.cluster, "11111111-2222-4333-8444-555555555555");
    std::fs::write(&path, resealed(&own, &ours, theirs)?)?;
    gives_up(&mut cluster, 3, &["WRONG_CLUSTER", &ours, theirs]).await?;
    publish(&client, 50..60).await.context("the other nodes continue without it")?;
    std::fs::write(&path, own)?;
    recover(&mut cluster).await.context("with its own cluster id again")?;
    holds(&client, 60).await
}

/// The directory comes from a single-node cluster, which can serve without a vote from any other
/// node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_directory_of_another_cluster_does_not_serve_in_this_one() -> Result<()> {
    let (mut ours, client) = cluster(3, 50).await?;
    let (mut theirs, _) = cluster(1, 10).await?;
    let foreign = theirs.node(1).dir().join("data");
    theirs.node(1).kill()?;
    ours.node(1).kill()?;
    let own = ours.node(1).dir().join("data");
    let aside = tempfile::tempdir()?;
    swap(&own, &foreign, aside.path())?;
    let clusters = (Version::read(&own)?.cluster, Version::read(&foreign)?.cluster);
    ensure!(clusters.0 != clusters.1, "two clusters have the same id: {clusters:?}");
    gives_up(&mut ours, 1, &["WRONG_CLUSTER", &clusters.0, &clusters.1]).await?;
    publish(&client, 50..60).await.context("the other nodes continue without it")?;
    swap(&own, &foreign, aside.path())?;
    recover(&mut ours).await.context("on its own directory again")?;
    holds(&client, 60).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: half a minute; a quick test has a copy that is one start old"]
async fn a_copy_that_is_two_starts_old_does_not_join() -> Result<()> {
    old_copy(2).await
}

/// The copy has missed one start of the node. When the copy starts, it gets the same incarnation
/// number as that missed start.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_is_one_start_old_does_not_join() -> Result<()> {
    old_copy(1).await
}

/// Checks that an outdated copy of a node's directory cannot join. The copy lacks the votes and
/// acknowledgements that the node has given since the copy was made.
async fn old_copy(starts: usize) -> Result<()> {
    let (mut cluster, client) = cluster(3, 50).await?;
    let data = cluster.node(3).dir().join("data");
    let aside = tempfile::tempdir()?;
    cluster.node(3).kill()?;
    let old = aside.path().join("old");
    copy(&data, &old)?;
    for start in 0..starts {
        recover(&mut cluster).await?;
        let next = 50 + 10 * start;
        publish(&client, next..next + 10).await?;
        cluster.node(3).kill()?;
    }
    let newest = aside.path().join("newest");
    std::fs::rename(&data, &newest)?;
    std::fs::rename(&old, &data)?;
    gives_up(&mut cluster, 3, &["node 3", "it is an old copy"]).await.context("an old copy")?;
    let log = cluster.node(3).log();
    let warnings = log.matches("the peer rejects this node").count();
    ensure!(warnings <= 4, "each of two peers has at most two reasons: {log}");
    std::fs::remove_dir_all(&data)?;
    std::fs::rename(&newest, &data)?;
    recover(&mut cluster).await.context("on the newest directory again")?;
    holds(&client, 50 + 10 * starts).await
}
