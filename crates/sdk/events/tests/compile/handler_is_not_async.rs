use quipu_events::{Event, Nack, Service};
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct FeeUpdated;

fn notify(_: FeeUpdated) -> Result<(), Nack> {
    Ok(())
}

fn main() {
    let _ = |service: Service| service.on(notify);
}
