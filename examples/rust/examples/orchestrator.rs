//! Decides what follows a complaint: an acknowledgment, and an investigation.

use quipu_events::{Bus, Nack, Service};
use quipu_examples::commands::{AssignInvestigator, SendAcknowledgment};
use quipu_examples::complaints::ComplaintFiled;

/// Both commands are stored before the complaint is acknowledged.
async fn plan(filed: ComplaintFiled) -> Result<(SendAcknowledgment, AssignInvestigator), Nack> {
    println!("planning complaint {}", filed.id);
    Ok((SendAcknowledgment { id: filed.id.clone() }, AssignInvestigator { id: filed.id }))
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("orchestrator").await?;
    Ok(Service::new(&bus).on(plan).run().await?)
}
