//! Creates a patient, changes it, and replays the events of its tenant:
//! `event_store north P-1 jd@example.com`

use quipu_events::{Bus, Event, Expected, Loaded};
use quipu_examples::arguments;
use quipu_examples::patient::{Patient, PatientCreated, PatientUpdated};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let [tenant, id, email] = arguments("TENANT ID EMAIL")?;
    let bus = Bus::from_env("patient-service").await?;
    let patients = bus.aggregates::<Patient>().tenant(tenant);

    // Append an event at an expected revision.
    let (first_name, last_name) = ("John".into(), "Doe".into());
    let created = PatientCreated { first_name, last_name, email: "john@example.com".into() };
    if let Err(error) = patients.append(&id, Expected::NoStream, created).await {
        println!("{id} already exists, at revision {}", error.actual_revision().ok_or(error)?);
    }

    // Load, decide and append. A conflict with another writer is retried.
    patients.change(&id, |patient| patient.change_email(&email)).await?;

    // Rebuild the aggregate from its events.
    let Loaded { state, revision } = patients.load(&id).await?;
    println!("{} <{}> at revision {revision}", state.name, state.email);

    // Save a snapshot now, instead of at the hundredth event. Later loads start from it.
    patients.save_snapshot(&id).await?;

    // Replay by tenant, date and type.
    let types = [PatientCreated::NAME, PatientUpdated::NAME];
    let mut events = patients.events().from("@2024-01-01".parse()?).types(types);
    while let Some(event) = events.next().await {
        println!("Replaying: {}", event?.meta().event_type);
    }
    Ok(())
}
