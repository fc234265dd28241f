//! The events of court cases.

use quipu_events::Event;
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "court.case.filed", key = case_id)]
pub struct CaseFiled {
    pub case_id: String,
    pub juvenile_id: String,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "court.risk.scored", key = case_id)]
pub struct RiskScored {
    pub case_id: String,
    pub risk: u32,
}
