//! Registers one patient of a tenant: `patients north P-1 'Ada Byron' 1985-12-10`

use quipu_events::Bus;
use quipu_examples::{arguments, health::PatientCreated};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let [tenant, patient_id, name, date_of_birth] = arguments("TENANT ID NAME DATE_OF_BIRTH")?;
    let bus = Bus::from_env("patient-service").await?;
    let patient = PatientCreated { patient_id, name, date_of_birth };
    let published = bus.publish(&patient).tenant(tenant).user("reception").await?;
    println!("{}: published as event {}", patient.patient_id, published.id);
    Ok(())
}
