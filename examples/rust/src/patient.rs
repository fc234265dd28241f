//! The state of a patient, and the decisions that depend on it.

use serde::{Deserialize, Serialize};

pub use crate::patient_events::{PatientCreated, PatientUpdated};

#[derive(Default, Serialize, Deserialize)]
pub struct Patient {
    pub name: String,
    pub email: String,
}

impl Patient {
    /// Returns no event if the patient already has this address.
    pub fn change_email(&self, email: &str) -> anyhow::Result<Option<PatientUpdated>> {
        anyhow::ensure!(!self.name.is_empty(), "there is no such patient");
        Ok((self.email != email).then(|| PatientUpdated { email: email.to_owned() }))
    }
}
