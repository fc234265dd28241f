//! The event of a policy change. Its JSON is that of the JavaScript example.

use quipu_events::Event;
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "policy.updated", key = id)]
#[serde(rename_all = "camelCase")]
pub struct PolicyUpdated {
    pub id: String,
    pub title: String,
    pub updated_at: String,
}
