use quipu_events::Event;
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(name = "FeeUpdated", topic = "fees.v1")]
struct FeeUpdatedV1;

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "fees", version = 2, from = FeeUpdatedV1)]
struct FeeUpdated;

impl From<FeeUpdatedV1> for FeeUpdated {
    fn from(_: FeeUpdatedV1) -> Self {
        Self
    }
}

fn main() {}
