//! Sends a text message for each change to the permit fee.

use quipu_events::{Bus, Service};
use quipu_examples::fees::FeeUpdated;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("sms-service").await?;
    let service = Service::new(&bus).on(|fee: FeeUpdated| async move {
        println!("Permit fee is now ${}.", fee.amount);
        Ok(()) // acknowledges the event
    });
    Ok(service.run().await?)
}
