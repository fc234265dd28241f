use quipu_events::{Event, Nack, Service};
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct FeeUpdated;

async fn notify(_: FeeUpdated) -> Result<String, Nack> {
    Ok(String::new())
}

fn main() {
    let _ = |service: Service| service.on(notify);
}
