//! Every reader returns the same from an archived topic as from its local twin.
//!
//! Each row has its own archived topic, so that it never finds what another row has loaded.

mod commands;
mod history;
mod http;
mod kafka;
mod native;
mod scene;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::{LocalBoxFuture, join_all, try_join_all};
use futures::{StreamExt, stream};
use quipu_client::{NewRecord, NewTopic, Start};
use quipu_testkit::until;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use self::history::Kind;
use self::scene::{Lines, Scene, Source};
use super::rig::{WAIT, archived};

/// Longer than the timeouts of requests, so that the readers reach them.
const OUTAGE: Duration = Duration::from_secs(40);
/// A follower serves no archived records for a minute after a failed load.
const OUTAGE_READ_TIMEOUT: Duration = Duration::from_secs(180);
const CONCURRENT_ROWS: usize = 6;
/// The topic that is written and read throughout an outage.
const BUSY: &str = "busy";

const ROWS: &[Row] = &[
    Row::log("replay", |it| Box::pin(native::replay(it))),
    Row::log("small-fetches", |it| Box::pin(native::small_fetches(it))),
    Row::log("group", |it| Box::pin(native::group(it))),
    Row::log("time-lookups", |it| Box::pin(native::time_lookups(it))),
    Row::log("search", |it| Box::pin(native::search(it))),
    Row::log("queue", |it| Box::pin(native::queue(it))),
    Row::log("queue-listing", |it| Box::pin(native::queue_listing(it))),
    Row::store("stream", |it| Box::pin(native::stream(it))),
    Row::store("stream-listing", |it| Box::pin(native::stream_listing(it))),
    Row::log("kafka-committed", |it| Box::pin(kafka::committed(it))),
    Row::log("kafka-uncommitted", |it| Box::pin(kafka::uncommitted(it))),
    Row::log("kafka-lookups", |it| Box::pin(kafka::lookups(it))),
    Row::log("follower", |it| Box::pin(kafka::follower(it))),
    Row::log("duplicate", |it| Box::pin(kafka::duplicate(it))),
    Row::log("http-pages", |it| Box::pin(http::pages(it))),
    Row::log("http-events", |it| Box::pin(http::events(it))),
    Row::log("http-group", |it| Box::pin(http::group(it))),
    Row::store("http-stream", |it| Box::pin(http::stream(it))),
    Row::log("console-records", |it| Box::pin(http::console_records(it))),
    Row::log("console-download", |it| Box::pin(http::console_download(it))),
    Row::store("console-stream", |it| Box::pin(http::console_stream(it))),
    Row::log("sub", |it| Box::pin(commands::sub(it))),
    Row::log("trace", |it| Box::pin(commands::trace(it))),
    Row::log("sink", |it| Box::pin(commands::sink(it))),
    Row::log("export", |it| Box::pin(commands::export(it))),
    Row::log("backup", |it| Box::pin(commands::backup(it))),
];

type Read = for<'a> fn(Source<'a>) -> LocalBoxFuture<'a, Result<Lines>>;

struct Row {
    name: &'static str,
    kind: Kind,
    read: Read,
}

impl Row {
    const fn log(name: &'static str, read: Read) -> Self {
        Self { name, kind: Kind::Log, read }
    }

    const fn store(name: &'static str, read: Read) -> Self {
        Self { name, kind: Kind::Store, read }
    }

    fn topic(&self) -> String {
        format!("cold-{}", self.name)
    }

    /// What the reader returns, without the topic's name.
    async fn run(&self, scene: &Scene, topic: &str, wait: Duration) -> Result<Lines> {
        let reading = (self.read)(Source { scene, topic, row: self.name });
        let lines = timeout(wait, reading).await.context("the reader has not ended")??;
        Ok(lines.iter().map(|line| line.replace(topic, "TOPIC")).collect())
    }

    async fn compare_with_twin(&self, scene: &Scene, found: &[String]) -> Result<()> {
        let expected = self.run(scene, self.kind.twin(), WAIT).await.context("on the twin")?;
        ensure!(!expected.is_empty(), "it returns nothing from the twin");

        for (found, expected) in found.iter().zip(&expected) {
            ensure!(found == expected, "{found:.200} instead of {expected:.200}");
        }
        ensure!(found.len() == expected.len(), "{} results of {}", found.len(), expected.len());
        Ok(())
    }

    async fn check(&self, scene: &Scene) -> Result<()> {
        let found = self.run(scene, &self.topic(), WAIT).await?;
        self.compare_with_twin(scene, &found).await
    }

    /// The reader may wait, or report the outage. Its next run continues at its stored position.
    async fn check_in_outage(
        &self,
        scene: &Scene,
        mut is_over: watch::Receiver<bool>,
    ) -> Result<()> {
        let topic = self.topic();
        let mut result = self.run(scene, &topic, OUTAGE_READ_TIMEOUT).await;
        if let Ok(lines) = &result {
            ensure!(*is_over.borrow(), "it ended during the outage, with {} results", lines.len());
        }

        if result.as_ref().is_err_and(names_the_outage) {
            is_over.wait_for(|is_over| *is_over).await?;
            let retry = async || match self.run(scene, &topic, WAIT).await {
                Err(error) if names_the_outage(&error) => Err(error),
                result => Ok(result),
            };
            result = until("the reader to recover", WAIT, retry).await?;
        }
        self.compare_with_twin(scene, &result?).await
    }
}

fn names_the_outage(error: &anyhow::Error) -> bool {
    format!("{error:#}").contains("archive is unavailable")
}

/// Starts a cluster in which no disk has a record of the rows' topics.
async fn start() -> Result<Scene> {
    let scene = Scene::start().await?;

    // On a slow disk, concurrent creations would exceed their timeout.
    for row in ROWS {
        let topic = archived(row.kind.new_topic(&row.topic()));
        scene.rig.client.admin().create_topic(topic).await?;
    }

    let twins = Kind::ALL.map(|kind| history::create_twin(&scene, kind));
    let others = ROWS.iter().map(|row| history::write_released(&scene, row.topic(), row.kind));
    tokio::try_join!(try_join_all(twins), try_join_all(others))?;
    Ok(scene)
}

/// Adds the events that stay on the disks, so that the readers cross the local start.
async fn write_tails(scene: &Scene) -> Result<()> {
    try_join_all(ROWS.iter().map(|row| history::write_tail(scene, row.topic(), row.kind))).await?;
    Ok(())
}

/// Fails with every row that has failed. `results` has the order of [`ROWS`].
fn report(results: Vec<Result<()>>) -> Result<()> {
    let mut names = Vec::new();
    let mut reasons = Vec::new();
    for (row, result) in ROWS.iter().zip(results) {
        if let Err(error) = result {
            let reason = format!("{error:#}");
            names.push(row.name);
            reasons.push(format!("{}: {reason:.1000}", row.name));
        }
    }
    ensure!(names.is_empty(), "the rows {names:?} fail:\n{}", reasons.join("\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: fills and releases a topic for each reader"]
async fn every_reader_returns_the_same_from_the_archive_as_from_the_disk() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let scene = Box::pin(start()).await?;
    write_tails(&scene).await?;

    let checks = stream::iter(ROWS).map(|row| row.check(&scene));
    report(checks.buffered(CONCURRENT_ROWS).collect().await)?;
    scene.rig.cluster.end();
    Ok(())
}

/// Publishes and reads new records of [`BUSY`] for the time of the outage.
async fn exchange_recent_records(scene: &Scene) -> Result<()> {
    let client = &scene.rig.client;
    let mut reader = client.reader(BUSY).from(Start::Latest).open().await?;
    let mut ticks = tokio::time::interval(Duration::from_millis(200));

    let end = Instant::now() + OUTAGE;
    while Instant::now() < end {
        ticks.tick().await;
        let receipt = Box::pin(client.publish(NewRecord::new(BUSY, "recent"))).await?;
        let record = timeout(WAIT, reader.next()).await?.context("the reader ended")??;
        ensure!(Some(record.offset) == receipt.offset, "{record:?} after {receipt:?}");

        let path = format!("/v1/topics/{BUSY}/records?from={}", record.offset);
        scene.curl().get(&path).await?.is(200, "recent")?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long: the outage outlasts the readers' timeouts"]
async fn in_an_outage_no_reader_ends_early_or_skips_and_recent_records_are_served() -> Result<()> {
    if quipu_testkit::skips_without("curl") {
        return Ok(());
    }
    let scene = Box::pin(start()).await?;
    let rig = &scene.rig;
    rig.client.admin().create_topic(archived(NewTopic::new(BUSY).partitions(1))).await?;
    rig.fill(BUSY, 0..10).await?;
    rig.wait_released(BUSY).await?;

    rig.bucket.start_outage()?;
    write_tails(&scene).await.context("write during the outage")?;

    let (announcer, is_over) = watch::channel(false);
    let outage = Box::pin(async {
        let exchanged = exchange_recent_records(&scene).await;
        announcer.send_replace(true);
        rig.bucket.end_outage()?;
        exchanged
    });
    let checks = ROWS.iter().map(|row| row.check_in_outage(&scene, is_over.clone()));
    let (exchanged, results) = tokio::join!(outage, join_all(checks));

    exchanged.context("recent records during the outage")?;
    report(results)?;
    rig.wait_released(BUSY).await
}
