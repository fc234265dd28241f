//! The event that starts the handling of a complaint.

use quipu_events::Event;
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "complaints.v1", key = id)]
pub struct ComplaintFiled {
    pub id: String,
    pub text: String,
}
