//! Charts, and since when something has been behind or down.

use anyhow::{Context, Result, ensure};
use quipu_client::NewRecord;
use quipu_client::queue::NewQueue;
use quipu_client::summary::ChartRequest;
use quipu_insight::summary::Summary;
use quipu_testkit::{Cluster, ClusterOptions, until};

use super::{Plain, WAIT};

const COPIED: &str = "copied the history";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: waits until a group and a queue are behind"]
async fn the_history_outlasts_a_leader_and_the_pages_say_since_when() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let mut plain = Plain::start(Cluster::prepare(ClusterOptions::default())?, Vec::new()).await?;
    plain.topic("fees", 1, []).await?;
    plain.client.queues().declare(NewQueue::new("fees", "sms")).await?;
    plain.client.admin().commit_offsets("billing", [("fees", 0, 0)]).await?;
    plain.client.publish(NewRecord::new("fees", "fee")).await?;

    let request = ChartRequest { topic: "fees".into(), reader: "sms".into(), minutes: 15 };
    let before = until("both readers are behind", WAIT, async || {
        let it = Summary::charted(&plain.client, request.clone()).await?;
        ensure!(it.since.groups.len() == 1 && it.since.queues.len() == 1, "{it:?}");
        ensure!(it.chart.waiting.ends_with(&[Some(1.0); 2]), "{it:?}");
        Ok(it.chart)
    })
    .await?;

    let topic = plain.client.admin().describe_topic("fees").await?;
    let leader = topic.partitions[0].leader.context("no leader")?;
    plain.cluster.node(leader).kill()?;
    let survivor = plain.at(leader % 3 + 1);
    until("the pages say since when", WAIT, async || {
        for path in [
            "/nodes",
            "/groups",
            "/groups/billing?range=1h",
            "/queues",
            "/queues/sms?topic=fees&range=24h",
        ] {
            let page = survivor.get(path).await?;
            ensure!(page.attributes("class").iter().any(|it| it == "since"), "{path}: {page}");
        }
        Ok(())
    })
    .await?;

    survivor.get("/groups/billing?range=7d").await?.is(400, "24h")?;

    for id in [leader, leader % 3 + 1, (leader + 1) % 3 + 1] {
        let node = plain.cluster.node(id);
        if id != leader {
            node.kill()?;
        }
        let copy_count = node.log().matches(COPIED).count();
        node.start()?;
        until("the node has copied the history", WAIT, async || {
            ensure!(node.log().matches(COPIED).count() > copy_count, "node {id}");
            Ok(())
        })
        .await?;
    }

    until("the chart has a point from before the rolling restart", WAIT, async || {
        let after = Summary::charted(&plain.client, request.clone()).await?.chart;
        let new_points = usize::try_from((after.end_ms - before.end_ms) / before.step_ms)?;
        ensure!(after.waiting.iter().nth_back(new_points) == Some(&Some(1.0)), "{after:?}");
        Ok(())
    })
    .await?;

    plain.cluster.end();
    Ok(())
}
