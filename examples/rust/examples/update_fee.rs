//! Changes the permit fee: `update_fee 135`

use quipu_events::Bus;
use quipu_examples::{arguments, fees::FeeUpdated};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let [amount] = arguments("DOLLARS")?;
    let bus = Bus::from_env("fee-service").await?;
    let effective = Some(jiff::Timestamp::now().to_string());
    bus.publish(FeeUpdated { amount: amount.parse()?, effective }).await?;
    Ok(())
}
