//! The commands that follow a complaint. Each has the id of the complaint.

use quipu_events::Event;
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "notify.v1", key = id, command)]
pub struct SendAcknowledgment {
    pub id: String,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "hr.v1", key = id, command)]
pub struct AssignInvestigator {
    pub id: String,
}
