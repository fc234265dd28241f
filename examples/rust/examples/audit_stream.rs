//! Prints every change to the permit fee since the first, and then waits for new ones.

use quipu_events::{Bus, Start};
use quipu_examples::fees::FeeUpdated;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("audit-service").await?;
    let mut fees = bus.stream::<FeeUpdated>(Start::Earliest);
    while let Some(fee) = fees.next().await {
        let FeeUpdated { amount, effective } = fee?;
        println!("fee ${amount}, effective {}", effective.as_deref().unwrap_or("immediately"));
    }
    Ok(())
}
