use quipu_events::{Event, Nack, Service};
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct FeeUpdated;

struct Db;

async fn notify(_: FeeUpdated, _: Db) -> Result<(), Nack> {
    Ok(())
}

fn main() {
    let _ = |service: Service| service.on(notify);
}
