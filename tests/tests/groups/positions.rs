//! Committed offsets: commits, resets, fencing and durability.

use anyhow::{Context, Result, ensure};
use quipu_client::{GroupState, TopicPartition};
use quipu_testkit::until;
use quipu_types::ErrorCode;

use crate::groups::harness::{
    Log, Member, WAIT, cluster, handles_all, is_drained, publish, shared,
};

const TOPIC: &str = "tolls";
const GROUP: &str = "billing";

/// A consumer that was offline receives exactly the records that were published in the meantime.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_missed_is_handled_after_a_restart() -> Result<()> {
    let (cluster, client) = shared(3).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let first = Log::default();
    let member = Member::start("before", client.subscribe([topic]).group(group), &first).await?;
    let handled = publish(&client, topic, 0..300).await?;
    handles_all(&first, &handled).await?;
    member.leave().await?;

    let missed = publish(&client, topic, 300..400).await?;
    let second = Log::default();
    let member = Member::start("after", client.subscribe([topic]).group(group), &second).await?;
    handles_all(&second, &missed).await?;
    ensure!(second.values() == missed, "records that were not missed were handled again");
    is_drained(&client, group).await?;
    member.leave().await
}

/// While a group has members, a reset succeeds only with `fence`, and is then guaranteed to take
/// effect.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reset_is_refused_while_members_are_active_unless_it_fences_them() -> Result<()> {
    let (cluster, client) = shared(1).await?;
    let (topic, group) = (cluster.topic(), cluster.group());
    let log = Log::default();
    let member = Member::start("reader", client.subscribe([topic]).group(group), &log).await?;
    let all = publish(&client, topic, 0..50).await?;
    handles_all(&log, &all).await?;
    is_drained(&client, group).await?;

    let back = || [(topic, 0, 10)];
    let refused = client.admin().reset_offsets(group, back()).await;
    let refused = refused.err().context("the reset succeeded although the group has a member")?;
    ensure!(refused.code() == Some(ErrorCode::GroupNotEmpty), "{refused}");
    let before = log.all().len();
    client.admin().fence_and_reset_offsets(group, back()).await?;
    let again = all.iter().filter(|value| {
        let number: usize =
            value.rsplit('-').next().and_then(|text| text.parse().ok()).unwrap_or(0);
        number >= 10
    });
    let again = again.count();
    until("the records to be handled again", WAIT, || async {
        let more = log.all().len() - before;
        ensure!(more >= again, "{more} of {again}");
        Ok(())
    })
    .await?;
    ensure!(log.all()[before].offset == 10, "the member resumed at {:?}", log.all()[before]);
    is_drained(&client, group).await?;
    ensure!(member.is_running(), "fencing must not cause an error in the member");
    member.leave().await
}

/// Offsets committed without a membership, and the deletion of a group.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn positions_without_members_are_stored_shown_and_deleted() -> Result<()> {
    let (mut cluster, client) = cluster(TOPIC, 2).await?;
    publish(&client, TOPIC, 0..20).await?;
    let admin = client.admin();
    admin.commit_offsets(GROUP, [(TOPIC, 0, 3), (TOPIC, 1, 4)]).await?;
    cluster.kill_all()?;
    cluster.start_all()?;
    cluster.wait_healthy().await?;
    let stored = admin.fetch_offsets(GROUP).await?;
    let at = |partition| stored.get(&TopicPartition::new(TOPIC, partition)).map(|it| it.offset);
    ensure!((at(0), at(1)) == (Some(3), Some(4)), "{stored:?}");
    // Only the leader of the group's shard lists it.
    until("the group to be listed", WAIT, || async {
        let listed = admin.list_groups().await?;
        let is_listed =
            listed.iter().any(|group| group.group == GROUP && group.state() == GroupState::Empty);
        ensure!(is_listed, "{listed:?}");
        Ok(())
    })
    .await?;
    admin.delete_group(GROUP).await?;
    let gone = admin.describe_group(GROUP).await.err().context("the group still exists")?;
    ensure!(gone.code() == Some(ErrorCode::UnknownGroup), "{gone}");
    ensure!(
        admin.fetch_offsets(GROUP).await?.is_empty(),
        "the committed offsets outlived their group"
    );
    Ok(())
}
