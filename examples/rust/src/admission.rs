//! The input of the flow `patient-admission`.

use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub struct Admission {
    pub patient_id: String,
    pub ward_id: String,
}
