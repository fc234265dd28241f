//! `Cluster.Summary` on three nodes.

use anyhow::{Context, Result, ensure};
use quipu_client::summary::ChartRequest;
use quipu_client::{Client, NewRecord, NewTopic};
use quipu_insight::summary::{NAMED_MAX, POINTS, Summary};
use quipu_testkit::until;
use quipu_types::dead_letters::GROUP;
use quipu_worker::DeadLetters;

use super::consumers::client;
use super::{Site, texts};
use crate::security::secured::WAIT;

const FEES: &str = "north.fees";
const DLQ: &str = "north.fees.dlq";
/// Has one replica.
const FOREIGN: &str = "south.fees";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_summary_has_the_figures_that_its_caller_may_see_and_reports_what_it_lacks() -> Result<()>
{
    let mut site = Site::start(3, &[]).await?;
    let admin = site.client.admin();
    for (name, partitions, replicas) in [(FEES, 6, 3), (DLQ, 1, 3), (FOREIGN, 1, 1)] {
        admin
            .create_topic(NewTopic::new(name).partitions(partitions).replication(replicas))
            .await?;
        for at in 0..12 {
            site.client.publish(NewRecord::new(name, "fee").partition(at % partitions)).await?;
        }
    }
    admin.commit_offsets("north.sms", (0..6).map(|at| (FEES, at, 1))).await?;
    admin.commit_offsets("north.sms", [(FOREIGN, 0, 2)]).await?;
    admin.commit_offsets("south.sms", [(FEES, 0, 2)]).await?;
    admin.commit_offsets(GROUP, [(DLQ, 0, 3)]).await?;
    cases! {
        site;
        figures_equal_the_descriptions_and_follow_changes
        names_select_topics_with_their_readers
        a_tenant_sees_nothing_foreign
    }

    let node = admin.describe_topic(FOREIGN).await?.partitions[0].replicas[0];
    site.secured.cluster.node(node).kill()?;
    // No summary in the meantime may present a partial figure as complete.
    let is_false = |it: &Summary| {
        it.topics.values().any(|topic| topic.is_complete && topic.records < 12)
            || it.groups.get("north.sms").is_some_and(|group| group.is_complete && group.lag < 17)
            || it.has_all_groups && it.groups.len() < 2
    };
    let summary = summary_with(&site.client, |it| {
        let has_leaders = it.has_all_groups && it.topics[FEES].is_complete;
        is_false(it) || has_leaders && !it.groups["north.sms"].is_complete
    });
    let summary = summary.await?;
    let lost = &summary.topics[FOREIGN];
    ensure!(!is_false(&summary) && summary.silent == [node], "{summary:?}");
    ensure!(!lost.is_complete && lost.rate.is_none() && lost.partitions == 1, "{lost:?}");
    ensure!(summary.groups["north.sms"].topics.keys().eq([FEES]), "{summary:?}");
    site.end();
    Ok(())
}

async fn summary_with(client: &Client, holds: impl Fn(&Summary) -> bool) -> Result<Summary> {
    until("the summary has the expected figures", WAIT, || async {
        let summary = Summary::all(client).await?;
        ensure!(holds(&summary), "{summary:?}");
        Ok(summary)
    })
    .await
}

async fn figures_equal_the_descriptions_and_follow_changes(site: &Site) -> Result<()> {
    let (admin, dead_letters) = (site.client.admin(), DeadLetters::new(&site.client));
    until("the summary equals the descriptions", WAIT, || async {
        let it = Summary::all(&site.client).await?;
        ensure!(it.topics.keys().eq([FEES, DLQ, FOREIGN]) && it.silent.is_empty(), "{it:?}");
        ensure!(it.has_all_groups && it.groups.keys().eq(["north.sms", "south.sms"]), "{it:?}");
        let (fees, sms) = (&it.topics[FEES], &it.groups["north.sms"]);
        let partitions = admin.describe_topic(FEES).await?.partitions;
        ensure!(Some(fees.bytes) == partitions.iter().map(|it| it.size_bytes).sum());
        ensure!(Some(fees.records) == partitions.iter().map(|it| it.high_watermark).sum());
        ensure!(fees.is_complete && fees.dead_letters.is_none() && fees.rates.is_empty());
        let partitions = admin.describe_group("north.sms").await?.partitions;
        ensure!(sms.is_complete && Some(sms.lag) == partitions.iter().map(|it| it.lag).sum());
        let age = partitions.iter().filter_map(|it| it.lag_ms).max().context("no age")?;
        ensure!((1..=age).contains(&sms.lag_ms), "{sms:?}");
        ensure!(it.groups["south.sms"].lag == 10, "partitions without a position count");
        ensure!(it.topics[DLQ].dead_letters == Some(dead_letters.topics().await?[0].open));
        Ok(())
    })
    .await?;

    let mut open = dead_letters.open(DLQ).await?;
    open.next().await;
    dead_letters.discard(&[open.next().await.context("no second dead letter")??]).await?;
    site.publish(FEES, "fee").await?;
    summary_with(&site.client, |it| {
        it.topics[FEES].rate > Some(0.0)
            && it.traffic.as_ref().is_some_and(|it| it.bytes_in > Some(0.0))
    })
    .await?;
    let lag = |it: &Summary| it.groups.get("north.sms").map(|group| group.lag);
    summary_with(&site.client, |it| (it.topics[DLQ].dead_letters, lag(it)) == (Some(8), Some(17)))
        .await?;
    Ok(())
}

async fn names_select_topics_with_their_readers(site: &Site) -> Result<()> {
    let it = Summary::named(&site.client, &texts(&[FOREIGN, "unknown"]), &texts(&[GROUP])).await?;
    ensure!(it.topics.keys().eq([FOREIGN]) && it.groups.keys().eq(["north.sms"]), "{it:?}");
    ensure!([it.topics[FOREIGN].rates.len(), it.groups["north.sms"].lags.len()] == [POINTS; 2]);
    let refused = Summary::named(&site.client, &texts(&[FEES; NAMED_MAX + 1]), &[]).await;
    let error = refused.err().context("too many names were accepted")?.to_string();
    ensure!(error.contains("topics: 101 is above the limit of 100"), "{error}");
    Ok(())
}

async fn a_tenant_sees_nothing_foreign(site: &Site) -> Result<()> {
    let north = client(site, "north", &["describe:north.*", "join:north.*"], &[]).await?;
    let it = summary_with(&north, |it| it.has_all_groups).await?;
    ensure!(it.topics.keys().eq([FEES, DLQ]) && it.groups.keys().eq(["north.sms"]), "{it:?}");
    ensure!(it.traffic.is_none() && it.topics[DLQ].dead_letters == Some(8), "{it:?}");
    let sms = &it.groups["north.sms"];
    ensure!(sms.topics.keys().eq([FEES]) && sms.lag == 7, "{sms:?}");
    let it = Summary::named(&north, &texts(&[FOREIGN]), &texts(&["south.sms"])).await?;
    ensure!(it.topics.is_empty() && it.groups.is_empty(), "{it:?}");
    until("a step of the series has ended", WAIT, || async {
        let it = Summary::named(&north, &texts(&[FEES]), &[]).await?;
        let lag = it.groups.get("north.sms").and_then(|group| group.lags[POINTS - 1]);
        ensure!(lag == Some(7.0) && it.topics[FEES].rates[POINTS - 1].is_some(), "{it:?}");
        Ok(())
    })
    .await?;

    for (topic, reader, is_visible) in [
        (FEES, "", true),
        ("", "north.sms", true),
        (FOREIGN, "", false),
        ("", "south.sms", false),
        ("", "", false),
    ] {
        let request = ChartRequest { topic: topic.into(), reader: reader.into(), minutes: 15 };
        let Summary { chart, since, .. } = Summary::charted(&north, request).await?;
        ensure!(chart.written.iter().any(Option::is_some) == is_visible, "{topic} {reader}");
        ensure!(!chart.waiting.contains(&Some(17.0)), "it includes a foreign topic: {chart:?}");
        ensure!(!since.groups.contains_key("south.sms"), "{since:?}");
    }
    Ok(())
}
