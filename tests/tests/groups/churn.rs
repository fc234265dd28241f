//! Topics are created and deleted while a group subscribes by pattern.

use anyhow::{Context, Result, ensure};
use quipu_client::NewTopic;

use crate::groups::harness::{
    Log, Member, cluster, handles_all, is_drained, keep_publishing, publish, value,
};

const STEADY: &str = "court.filed";
const GROUP: &str = "archive";
const PART: usize = 60;
const ROUNDS: usize = 3;
/// Each round creates a new topic with this same name.
const FLEETING: &str = "court.hearing";

/// A topic is repeatedly created, read, and deleted while it still has unread records, and another
/// topic is written to meanwhile. No member sees an error, and each new topic is read from its
/// beginning.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pattern_continues_while_topics_are_created_and_deleted_under_load() -> Result<()> {
    let (cluster, client) = cluster(STEADY, 4).await?;
    // Give the members their own client, so that they do not share metadata with the admin client.
    let readers = cluster.client().await?;
    let log = Log::default();
    let member = || readers.subscribe_glob("court.*").group(GROUP);
    let one = Member::start("one", member(), &log).await?;
    let two = Member::start("two", member(), &log).await?;
    let mut load = keep_publishing(&client, STEADY, 0)?;
    for round in 0..ROUNDS {
        client.admin().create_topic(NewTopic::new(FLEETING).partitions(2)).await?;
        let first = 2 * round * PART;
        let fresh = publish(&client, FLEETING, first..first + PART).await?;
        handles_all(&log, &fresh).await?;
        publish(&client, FLEETING, first + PART..first + 2 * PART).await?;
        client.admin().delete_topic(FLEETING).await?;
        ensure!(one.is_running() && two.is_running(), "a member saw an error in round {round}");
    }
    let expected = load.end().await?;
    handles_all(&log, &expected).await?;
    is_drained(&client, GROUP).await?;
    ensure!(one.is_running() && two.is_running(), "a member saw an error");
    one.leave().await?;
    two.leave().await?;
    for round in 0..ROUNDS {
        begins_at_the_beginning(&log, 2 * round * PART)?;
    }
    let steady = log.all().into_iter().filter(|handled| handled.topic == STEADY).count();
    ensure!(steady == expected.len(), "{steady} records for {} values", expected.len());
    Ok(())
}

/// Checks that the topic whose first record has the number `first` was read from offset 0, each
/// record once.
fn begins_at_the_beginning(log: &Log, first: usize) -> Result<()> {
    let mut offsets = [Vec::new(), Vec::new()];
    let all = log.all();
    for number in first..first + PART {
        let value = value(FLEETING, number);
        let mut found = all.iter().filter(|handled| handled.value == value);
        let handled = found.next().with_context(|| format!("{value} was not handled"))?;
        ensure!(found.next().is_none(), "{value} was handled twice");
        offsets[usize::try_from(handled.partition)?].push(handled.offset);
    }
    for (partition, mut offsets) in offsets.into_iter().enumerate() {
        offsets.sort_unstable();
        let is_dense = (0..).zip(&offsets).all(|(expected, offset)| *offset == expected);
        ensure!(is_dense, "partition {partition}: {offsets:?}");
    }
    Ok(())
}
