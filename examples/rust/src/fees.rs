//! The event of a change to the permit fee.

use quipu_events::Event;
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "FeeUpdated")]
pub struct FeeUpdated {
    /// In dollars.
    pub amount: u32,
    pub effective: Option<String>,
}
