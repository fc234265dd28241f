//! The events of the healthcare platform. They name no key, so the tenant is their key.

use quipu_events::Event;
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "healthtech.patient.events")]
pub struct PatientCreated {
    pub patient_id: String,
    pub name: String,
    pub date_of_birth: String,
}

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "healthtech.appointment.events")]
pub struct AppointmentCreated {
    pub patient_id: String,
}
