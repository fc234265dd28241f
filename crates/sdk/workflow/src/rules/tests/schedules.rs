use std::time::Duration;

use jiff::Timestamp;
use quipu_client::Start;
use quipu_events::Bus;
use serde_json::Value;
use tokio::time::sleep;

use super::{records, review, serve};
use crate::rules::{Orchestrator, Rules};

const EACH_MINUTE: &str = "[{id: s, cron: '* * * * *', then: [Job]}]";

/// A bus whose clock is 10 s past a minute, and the start of that minute in seconds.
async fn aligned_bus() -> (Bus, i64) {
    let bus = Bus::memory("rules");
    let past_ms = bus.client().now().get().unsigned_abs() % 60_000;
    sleep(Duration::from_millis(70_000 - past_ms)).await;
    let start = bus.client().now().get() / 60_000 * 60;
    (bus, start)
}

/// The time of each job, in seconds after `start`.
async fn jobs(bus: &Bus, start: i64) -> Vec<i64> {
    let mut times = Vec::new();
    for job in records(bus, "Job").await {
        let data: Value = serde_json::from_slice(&job.value.unwrap()).unwrap();
        let time: Timestamp = data["time"].as_str().unwrap().parse().unwrap();
        times.push(time.as_second() - start);
    }
    times
}

#[tokio::test(start_paused = true)]
async fn an_outage_before_the_first_tick_is_made_up_unless_the_cron_has_changed() {
    for (fields, expected) in [
        ("cron: '* * * * *'", vec![180, 240]),
        ("cron: '* * * * *', missed: all", vec![60, 120, 180, 240]),
        ("cron: '5 * * * * *', missed: all", vec![245]),
    ] {
        let (bus, start) = aligned_bus().await;
        serve(&bus, EACH_MINUTE, &[], 10).await;
        sleep(Duration::from_secs(180)).await;
        serve(&bus, &format!("[{{id: s, {fields}, then: [Job]}}]"), &[], 60).await;
        assert_eq!(jobs(&bus, start).await, expected, "{fields}");
    }
}

#[tokio::test(start_paused = true)]
async fn processes_with_different_files_follow_the_cron_that_was_set_last() {
    let (bus, start) = aligned_bus().await;
    let newer = async {
        sleep(Duration::from_secs(60)).await;
        serve(&bus, "[{id: s, cron: '30 * * * * *', then: [Job]}]", &[], 100).await;
    };
    tokio::join!(serve(&bus, EACH_MINUTE, &[], 220), newer);
    assert_eq!(jobs(&bus, start).await, [60, 90, 150, 210]);
}

#[tokio::test(start_paused = true)]
async fn an_edit_adds_the_first_schedule_whose_tick_starts_a_flow() {
    let (bus, start) = aligned_bus().await;
    let flow = review(&bus).await;
    let none = Rules::parse("[]").unwrap();
    let orchestrator = Orchestrator::new(&bus, "rules", &["in".to_owned()], none).unwrap();
    let edit = async {
        sleep(Duration::from_secs(10)).await;
        let text = "[{id: s, cron: '* * * * *', then: [{flow: review, key: event.id}]}]";
        orchestrator.replace(Rules::parse(text).unwrap()).unwrap();
        sleep(Duration::from_secs(60)).await;
    };
    Box::pin(orchestrator.run_until(orchestrator.service(Start::Latest), edit)).await.unwrap();

    let time = Timestamp::from_second(start + 60).unwrap();
    assert_eq!(flow.get(&format!("s@{time}")).await.unwrap().input["zone"], "UTC");
}
