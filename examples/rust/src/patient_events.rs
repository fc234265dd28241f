//! The events in the store `patients`.

use quipu_events::Event;
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "patients", store)]
pub struct PatientCreated {
    pub first_name: String,
    pub last_name: String,
    pub email: String,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "patients", store)]
pub struct PatientUpdated {
    pub email: String,
}
