//! Starts the admission of a patient, and waits for its end.

use quipu_events::Bus;
use quipu_examples::admission::Admission;
use quipu_examples::arguments;
use quipu_workflow::Flow;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let [tenant, patient_id, ward_id] = arguments("TENANT PATIENT WARD")?;
    let flow = Flow::new(&Bus::from_env("front-desk").await?, "patient-admission");
    let admission = Admission { patient_id, ward_id };
    let id = flow.start(&admission).key(&admission.patient_id).tenant(tenant).await?;
    println!("Workflow state: {}", flow.finished(&id).await?.state);
    Ok(())
}
