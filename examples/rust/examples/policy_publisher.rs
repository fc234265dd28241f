//! Announces that a policy has changed: `policy_publisher P-1 Parking`

use quipu_events::Bus;
use quipu_examples::{arguments, policies::PolicyUpdated};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let [id, title] = arguments("ID TITLE")?;
    let bus = Bus::from_env("policy-service").await?;
    let updated_at = jiff::Timestamp::now().to_string();
    bus.publish(PolicyUpdated { id, title, updated_at }).await?;
    Ok(())
}
