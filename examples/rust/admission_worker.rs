//! Runs the steps of admissions. In the ward `closed`, the third step fails and all are undone.

use std::time::Duration;

use quipu_events::Bus;
use quipu_examples::admission::Admission;
use quipu_workflow::{Flow, Nack, Task};

/// Stands in for a call to another system, which drops a repeat of the same key.
async fn call(task: Task<Admission>) -> Result<(), Nack> {
    println!("{} {} {}", task.input.patient_id, task.action, task.effect_key);
    tokio::time::sleep(Duration::from_millis(500)).await;
    Ok(())
}

async fn check_beds(task: Task<Admission>) -> Result<String, Nack> {
    let bed = format!("{}/bed-1", task.input.ward_id);
    call(task).await?;
    Ok(bed)
}

async fn assign_bed(task: Task<Admission>) -> Result<(), Nack> {
    let bed: String = task.output("check-bed-availability")?;
    if task.input.ward_id == "closed" {
        // An error may follow an effect, so after its last attempt this step is undone too.
        return Err(format!("the ward does not confirm {bed}").into());
    }
    call(task).await
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let flow = Flow::new(&Bus::from_env("admissions").await?, "patient-admission");
    flow.apply(include_str!("../healthcare/admission.yaml")).await?;
    let worker = flow
        .worker()
        .concurrency(64)
        .action("check_beds", check_beds)
        .action("release_bed_hold", call)
        .action("create_admission", call)
        .action("cancel_admission", call)
        .action("assign_bed", assign_bed)
        .action("unassign_bed", call)
        .action("notify_ward_staff", call);
    Ok(worker.run().await?)
}
