use quipu_events::{Event, Nack, Service};
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees")]
struct FeeUpdated;

async fn notify(_: FeeUpdated) -> Result<(), Nack> {
    let count = std::rc::Rc::new(1);
    std::future::ready(()).await;
    drop(count);
    Ok(())
}

fn main() {
    let _ = |service: Service| service.on(notify);
}
