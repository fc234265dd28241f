use quipu_events::Event;
use serde::Serialize;

#[derive(Event, Serialize)]
#[event(topic = "fees")]
struct FeeUpdated;

fn main() {}
