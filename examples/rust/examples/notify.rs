//! Acknowledges each complaint by email.

use quipu_events::{Bus, Nack, Service};
use quipu_examples::commands::SendAcknowledgment;

async fn send(command: SendAcknowledgment) -> Result<(), Nack> {
    println!("email to citizen@example.gov: Received complaint {}", command.id);
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("notify").await?;
    Ok(Service::new(&bus).on(send).run().await?)
}
