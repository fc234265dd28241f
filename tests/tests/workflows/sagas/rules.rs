//! Rules that drive flows and queues.

use std::future::pending;

use anyhow::{Context, Result, bail, ensure};
use quipu_client::queue::NewQueue;
use quipu_client::{Client, NewRecord, NewTopic, Start};
use quipu_events::Bus;
use quipu_workflow::FlowState;
use quipu_workflow::rules::{Orchestrator, Rules};
use serde_json::{Value, json};

use super::scene::{Scene, WAIT, reaches};

/// Runs rules in the group `office` until `check` ends.
async fn with_rules<T>(
    client: &Client,
    topics: &[String],
    rules: &str,
    check: impl Future<Output = Result<T>>,
) -> Result<T> {
    let bus = Bus::new(client.clone());
    let orchestrator = Orchestrator::new(&bus, "office", topics, Rules::parse(rules)?)?;
    let running =
        Box::pin(orchestrator.run_until(orchestrator.service(Start::Earliest), pending()));
    tokio::select! {
        result = check => result,
        ended = running => bail!("the rules have stopped: {ended:?}"),
    }
}

pub(super) async fn rules_start_and_signal_with_only_the_right_to_request(
    scene: &Scene,
) -> Result<()> {
    let steps = ["{id: fee, signal: paid, timeout: 1d}", "{id: ship, action: work}"];
    let flow = scene.apply("order", &steps).await?;
    let rights = "request:F.events/start request:F.events/signal.paid \
                  subscribe:shop join:office publish:shop.dlq create:shop.dlq";
    let login = scene.login_with(&flow, "rules".to_owned(), rights).await?;
    let _worker = scene.worker(&flow).await?;

    let client = &scene.site.client;
    client.admin().create_topic(NewTopic::new("shop").partitions(1)).await?;
    for name in ["Placed", "Placed", "Paid"] {
        let event = NewRecord::new("shop", r#"{"amount":5}"#).key("4711");
        client.publish(event.header("ce_type", name).header("ce_id", "1")).await?;
    }

    let rules = "
- {when: Placed, then: [{flow: order, key: event.key, input: event.data.amount}]}
- {when: Paid, then: [{signal: paid, flow: order, key: event.key}]}";
    let completed = Box::pin(reaches(&flow, "4711", FlowState::Completed));
    let instance = with_rules(&login.client, &["shop".to_owned()], rules, completed).await?;
    let requests = instance.history.iter().filter(|it| it.author.as_deref() == Some("rules"));
    ensure!(requests.count() == 2 && instance.input == json!(5), "{instance:?}");
    Ok(())
}

pub(super) async fn a_schedule_feeds_a_queue(scene: &Scene) -> Result<()> {
    let client = &scene.site.client;
    client.admin().create_topic(NewTopic::new("jobs").partitions(1)).await?;
    client.queues().declare(NewQueue::new("jobs", "cleaners").set("types", "CleanUp")).await?;

    let receiving = Box::pin(async {
        let mut receiver = client.queues().receiver([("jobs", "cleaners")]);
        let mut times = Vec::new();
        for _ in 0..3 {
            let job = receiver.receive(1, WAIT).await?.pop().context("no job")?;
            let tick: Value =
                serde_json::from_slice(job.record.value.as_deref().unwrap_or_default())?;
            times.push(tick["time"].as_str().context("no time")?.to_owned());
            client.queues().settle_one(job.receipt.ack()).await?;
        }
        anyhow::Ok(times)
    });

    let rules = "[{id: cleanup, cron: '* * * * * *', then: [{emit: CleanUp, topic: jobs}]}]";
    let times = with_rules(client, &[], rules, receiving).await?;
    ensure!(times.is_sorted_by(|earlier, later| earlier < later), "{times:?}");
    Ok(())
}
