//! `quipu dev --sample`: an online shop, which gives every page of the console something to show.
//!
//! Its services are ordinary clients of the node. Some of them fail or lag on purpose. Start reading
//! at `sample/events.rs`.

mod checkout;
mod events;
mod office;
mod readers;
mod storefront;

use std::time::Duration;

use anyhow::Result;
use futures::FutureExt;
use futures::future::try_join_all;
use quipu_cli::connect::Target;
use quipu_client::NewTopic;
use quipu_client::queue::NewQueue;
use quipu_events::Bus;
use quipu_runtime::{OnExit, TaskGroup};

/// What to look at.
pub(crate) const HINT: &str = "\
    sample: a shop is running. In the console, open Map, Flows, Groups and Dead letters,\n        \
    or press / and search for order-1003, whose saga was undone. Retry repairs the paused payouts";

/// The setting that keeps the failures of handlers out of the terminal. The console shows them.
pub(crate) const LOG_FILTER: &str = "\
    log.filter=warn,openraft=error,quipu_worker::worker::nack=error,quipu_workflow::worker=error,\
    quipu_workflow::rules::schedule=error";

const TOPICS: [&str; 8] = [
    "shop.views",
    "shop.orders",
    "shop.payments",
    "shop.ledger",
    "shop.shipments",
    "shop.supplies",
    "shop.emails",
    "shop.emails.dlq",
];
const STORES: [&str; 4] = ["shop.stock", "shop.stock.snapshots", "shop.jobs", "schedule.office"];
/// The `retention-bytes` of the shop's topics.
const RETENTION_BYTES: &str = "2MiB";
const RESTART_PAUSE: Duration = Duration::from_secs(5);

/// Runs the shop on a thread of its own until `tasks` is cancelled.
pub(crate) fn start(node: Target, tasks: &TaskGroup) {
    let shop_tasks = tasks.clone();
    let thread = tokio::task::spawn_blocking(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(supervise(&node, &shop_tasks));
        Ok::<(), std::io::Error>(())
    });
    tasks.spawn_graceful("sample", OnExit::Log, async {
        if let Err(error) = thread.await.unwrap_or_else(|panic| Err(panic.into())) {
            tracing::error!(%error, "the sample has stopped");
        }
    });
}

/// Restarts the shop after an error, such as a topic that the user has deleted.
async fn supervise(node: &Target, tasks: &TaskGroup) {
    let stop = tasks.token();
    while let Err(error) = run(node, tasks).await {
        tracing::warn!(error = format!("{error:#}"), "the sample has failed, and restarts");
        if tokio::time::timeout(RESTART_PAUSE, stop.cancelled()).await.is_ok() {
            return;
        }
    }
}

async fn run(node: &Target, tasks: &TaskGroup) -> Result<()> {
    let bus = async |name| anyhow::Ok(Bus::new(node.builder(name).connect().await?));
    let stop = || tasks.token().cancelled_owned();

    let storefront = bus("storefront").await?;
    create_topics(&storefront).await?;
    checkout::flow(&storefront).apply(checkout::DEFINITION).await?;

    let services = [
        storefront::run(storefront, stop()).boxed_local(),
        checkout::orders(bus("orders").await?, stop()).boxed_local(),
        checkout::warehouse(bus("warehouse").await?, stop()).boxed_local(),
        checkout::payments(bus("payments").await?, stop()).boxed_local(),
        readers::notifications(bus("notifications").await?, stop()).boxed_local(),
        readers::analytics(bus("analytics").await?, stop()).boxed_local(),
        readers::accounting(bus("accounting").await?, stop()).boxed_local(),
        readers::mailer(bus("mailer").await?, stop()).boxed_local(),
        office::treasury(bus("treasury").await?, stop()).boxed_local(),
        office::scheduler(bus("scheduler").await?, stop()).boxed_local(),
        office::purchasing(bus("purchasing").await?, stop()).boxed_local(),
    ];
    try_join_all(services).await.map(drop)
}

/// Creates the shop's topics and stores with [`RETENTION_BYTES`]. The bus would create them on
/// first use, but without a size limit.
async fn create_topics(bus: &Bus) -> Result<()> {
    let admin = bus.client().admin();
    let topics = TOPICS.map(NewTopic::new).into_iter().chain(STORES.map(NewTopic::store));
    let topics = topics.map(|it| it.set("retention-bytes", RETENTION_BYTES));
    // A limit of size would not remove a finished instance during its first day.
    let instances = NewTopic::store("flow.checkout.events")
        .set("retention-time", "1h")
        .set("segment-time", "10m")
        .set("retention-waits", "0")
        .set("delay-max", "365d");
    for topic in topics.chain([instances]) {
        let outcome = admin.create_topic(topic.partitions(2)).await;
        // A conflict means that an earlier run has created the topic.
        if let Err(error) = outcome
            && !error.is_conflict()
        {
            return Err(error.into());
        }
    }

    // A delayed event needs a queue, and may be published before the mailer has started.
    let mailer = NewQueue::new("shop.emails", "mailer").set("max-deliveries", "2");
    bus.client().queues().declare(mailer).await?;
    Ok(())
}
