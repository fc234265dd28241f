//! Refreshes the list of policies after each change. Other services get the same events.

use quipu_events::{Bus, Nack, Retries, Service};
use quipu_examples::policies::PolicyUpdated;

async fn refresh(policy: PolicyUpdated) -> Result<(), Nack> {
    if policy.title.is_empty() {
        return Err(format!("policy {} has no title", policy.id).into());
    }
    println!("refreshed the list after a change to {}", policy.id);
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("policy-ui").await?;
    // After the third failure, the event moves to the topic policy.updated.dlq.
    Ok(Service::new(&bus).on(refresh).retries(Retries::new(3)).run().await?)
}
