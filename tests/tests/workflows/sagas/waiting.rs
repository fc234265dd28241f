//! Instances that wait for minutes.

use std::time::Duration;

use anyhow::{Result, ensure};
use quipu_client::queue::Delayed;
use quipu_client::{ErrorCode, TopicChange, stream};
use quipu_testkit::until;
use quipu_workflow::{Filter, FlowState, Verb};
use tokio::time::sleep;

use super::scene::{Role, Scene, fails_with, reaches};

const LONG_WAIT: Duration = Duration::from_secs(12 * 60);
/// The pause between two checks, so that minutes of polling do not slow other tests.
const PACE: Duration = Duration::from_secs(1);

pub(super) async fn retention_removes_only_finished_instances(scene: &Scene) -> Result<()> {
    let steps = ["{id: fee, signal: paid, timeout: 30d, if: input}", "{id: ship, action: work}"];
    let flow = scene.apply("kept", &steps).await?;
    let client = &scene.site.client;
    for topic in [flow.store(), "flow.kept.definition"] {
        client.admin().alter_topic(TopicChange::new(topic).set("retention-time", "1m")).await?;
    }

    let worker = scene.worker(&flow).await?;
    flow.start(&false).key("finished").await?;
    reaches(&flow, "finished", FlowState::Completed).await?;
    worker.stop().await?;
    flow.start(&true).key("for-signal").await?;
    flow.start(&false).key("for-worker").await?;

    until("retention to reach the first unfinished instance", LONG_WAIT, async || {
        sleep(PACE).await;
        let counts = client.streams().count(flow.store(), &stream::Filter::open()).await?;
        ensure!(counts.holders.iter().any(|it| it.stream == "for-signal"), "{counts:?}");
        fails_with(Box::pin(flow.get("finished")).await, ErrorCode::UnknownInstance)
    })
    .await?;

    // A new worker has to read the definition again.
    let _worker = scene.worker(&flow).await?;
    flow.signal("for-signal", "paid", ()).await?;
    for key in ["for-signal", "for-worker"] {
        reaches(&flow, key, FlowState::Completed).await?;
    }

    until("retention to remove the rest", LONG_WAIT, async || {
        sleep(PACE).await;
        let counts = flow.count(&Filter::default()).await?;
        ensure!(counts.total == 0, "{counts:?}");
        Ok(())
    })
    .await
}

pub(super) async fn one_retry_repairs_the_overdue_instances_of_purged_queues(
    scene: &Scene,
) -> Result<()> {
    let steps = [
        "{id: pause, sleep: 1s, if: input == 1}",
        "{id: fee, signal: paid, timeout: 1d, if: input == 2}",
        "{id: ship, action: work, timeout: 10s}",
    ];
    let flow = scene.apply("lost", &steps).await?;
    let operator = scene.login(&flow, Role::Operator).await?.flow;
    // They lose an action, a timer and a request.
    let lost = [flow.start(&0).await?, flow.start(&1).await?, operator.start(&0).await?];
    for (topic, queue) in flow.queues(&["work".to_owned()]).await? {
        scene.site.client.queues().purge(&topic, &queue, Delayed::Drop).await?;
    }

    let _worker = scene.worker(&flow).await?;
    let healthy = flow.start(&2).await?;
    let overdue = Filter { is_overdue: true, ..Filter::default() };
    until("three overdue instances", LONG_WAIT, async || {
        sleep(PACE).await;
        let counts = operator.count(&overdue).await?;
        ensure!(counts.total == 3, "{counts:?}");
        Ok(())
    })
    .await?;

    let bulk = operator.send_all(&overdue, &Verb::Retry, None, None, 10).await?;
    ensure!(bulk.sent.len() == 3 && bulk.failed.is_empty(), "{bulk:?}");
    for id in &lost {
        reaches(&flow, id, FlowState::Completed).await?;
    }
    reaches(&flow, &healthy, FlowState::Running).await.map(drop)
}
