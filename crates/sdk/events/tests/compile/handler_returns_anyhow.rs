use quipu_events::{Event, Service};
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct FeeUpdated;

async fn notify(_: FeeUpdated) -> anyhow::Result<()> {
    Ok(())
}

fn main() {
    let _ = |service: Service| service.on(notify);
}
