//! The back office: paused sagas, a schedule, and a queue with a blocked key.

use std::time::Duration;

use futures::FutureExt;
use quipu_client::{ErrorCode, OffsetAt, Start};
use quipu_events::{Bus, Event, Nack, Service, State};
use quipu_workflow::rules::{Orchestrator, Rules};
use quipu_workflow::{Flow, Task};
use serde_json::json;

use super::events::OrderSupplies;

/// A flow of its own, because a paused instance keeps all later events of its store.
const PAYOUT: &str = "
flow: payout
description: Pays a supplier
steps:
  - {id: transfer, action: transfer, on_failure: pause}
";
const SCHEDULE: &str = "
- id: stocktaking
  cron: '*/10 * * * * *'
  then:
    - {emit: StocktakingDue, topic: shop.jobs}
";
const CLOSED_SUPPLIER: &str = "piano-works";
const SUPPLIERS: [&str; 3] = ["lamp-works", "paper-mill", CLOSED_SUPPLIER];
const CLOSED_PAUSE: Duration = Duration::from_mins(10);

/// Starts a payout for each supplier, unless an earlier run has.
pub(super) async fn treasury(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    let flow = Flow::new(&bus, "payout");
    Box::pin(flow.apply(PAYOUT)).await?;
    for supplier in SUPPLIERS {
        let outcome = flow.start(&json!({"cents": 50_000})).key(supplier).await;
        if let Err(error) = outcome
            && error.code() != Some(ErrorCode::InstanceExists)
        {
            return Err(error.into());
        }
    }
    let worker = flow.worker().state(bus).action("transfer", transfer);
    Ok(worker.run_until(stop).await?)
}

/// Simulates an outage that is over by the time an operator retries.
async fn transfer(task: Task, State(bus): State<Bus>) -> Result<(), Nack> {
    let streams = bus.client().streams();
    let history = Box::pin(streams.read_all("flow.payout.events", &task.key, 1)).await?;
    if history.events.iter().any(|it| it.request_subject() == Some("retry")) {
        return Ok(());
    }
    Err(Nack::dead_letter("the bank was down for maintenance"))
}

pub(super) async fn scheduler(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    let orchestrator = Orchestrator::new(&bus, "office", &[], Rules::parse(SCHEDULE)?)?;
    let service = orchestrator.service(Start::Earliest);
    Ok(Box::pin(orchestrator.run_until(service, stop.map(drop))).await?)
}

/// A queue that is ordered by key. The first order for the closed supplier blocks its others.
pub(super) async fn purchasing(bus: Bus, stop: impl Future) -> anyhow::Result<()> {
    let admin = bus.client().admin();
    let ends = admin.list_offsets(OrderSupplies::TOPIC, &[], OffsetAt::Latest).await?;
    if ends.values().flatten().all(|it| it.offset == 0) {
        for items in 1..=3 {
            for supplier in SUPPLIERS {
                bus.publish(OrderSupplies { supplier: supplier.into(), items }).await?;
            }
        }
    }
    let service = Service::new(&bus).queue("purchasing").order_by_key().on(purchase);
    Ok(service.run_until(stop).await?)
}

async fn purchase(order: OrderSupplies) -> Result<(), Nack> {
    tokio::time::sleep(Duration::from_millis(50)).await; // In place of the supplier's server.
    if order.supplier == CLOSED_SUPPLIER {
        return Err(Nack::defer(CLOSED_PAUSE, "the supplier is closed"));
    }
    Ok(())
}
