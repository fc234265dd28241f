//! The service of the tutorial (`docs/tutorial.md`), which shows the rest of this file.

use quipu_events::{Bus, Event, Nack, Service, State};
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "permit.requested", key = permit)]
struct PermitRequested {
    permit: String,
    trucks: u16,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "permit.priced", key = permit)]
struct PermitPriced {
    permit: String,
    dollars: u32,
}

#[derive(Clone)]
struct Fee {
    per_truck: u32,
}

async fn price(request: PermitRequested, State(fee): State<Fee>) -> Result<PermitPriced, Nack> {
    if request.trucks == 0 {
        return Err(Nack::dead_letter("a permit needs at least one truck"));
    }
    let dollars = u32::from(request.trucks) * fee.per_truck;
    Ok(PermitPriced { permit: request.permit, dollars })
}

fn pricing(bus: &Bus) -> Service {
    Service::new(bus).state(Fee { per_truck: 135 }).on(price)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().init();
    let bus = Bus::from_env("pricing").await?;
    pricing(&bus).run().await?;
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn two_trucks_cost_twice_the_fee() -> anyhow::Result<()> {
    let bus = Bus::memory("pricing");
    let _running = pricing(&bus).start();
    bus.publish(PermitRequested { permit: "T-1".into(), trucks: 2 }).await?;
    assert_eq!(bus.next::<PermitPriced>().await.dollars, 270);
    Ok(())
}
