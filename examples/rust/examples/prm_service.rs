//! Handles patients and appointments. An invalid patient moves to `healthtech.dlq.patient`.

use quipu_events::{Bus, Meta, Nack, Service};
use quipu_examples::health::{AppointmentCreated, PatientCreated};

async fn on_patient(patient: PatientCreated, meta: Meta) -> Result<(), Nack> {
    let born: jiff::civil::Date = patient.date_of_birth.parse().map_err(Nack::dead_letter)?;
    println!("{} of {}: born {born}", patient.patient_id, meta.tenant.unwrap_or_default());
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("prm-service").await?;
    let service = Service::new(&bus).on(on_patient).on(async |visit: AppointmentCreated| {
        println!("{} has an appointment", visit.patient_id);
        Ok(())
    });
    Ok(service.dead_letters("{1}.dlq.{2}").run().await?)
}
