//! A patient as an aggregate in the store `patients`.

use quipu_events::{Aggregate, Event, Fold};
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

#[derive(Default, Serialize, Deserialize)]
pub struct Patient {
    pub name: String,
    pub email: String,
}

impl Aggregate for Patient {
    const STORE: &str = "patients";
    const SNAPSHOT: &str = "Patient.1";

    fn fold(on: Fold<Self>) -> Fold<Self> {
        on.event(|it, PatientCreated { first_name, last_name, email }| {
            *it = Self { name: format!("{first_name} {last_name}"), email };
        })
        .event(|it, PatientUpdated { email }| it.email = email)
    }
}

impl Patient {
    /// Returns no event if the patient already has this address.
    pub fn change_email(&self, email: &str) -> anyhow::Result<Option<PatientUpdated>> {
        anyhow::ensure!(!self.name.is_empty(), "there is no such patient");
        Ok((self.email != email).then(|| PatientUpdated { email: email.to_owned() }))
    }
}
