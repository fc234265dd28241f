//! A patient as an aggregate in the store `patients`.

use quipu_events::{Aggregate, Fold};

use crate::patient::{Patient, PatientCreated, PatientUpdated};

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
