//! Prints the commands in some topics: `department UpdateStatutes AlertAgencies`

use quipu_events::{AnyEvent, Bus, Nack, Service};

async fn carry_out(command: AnyEvent) -> Result<(), Nack> {
    println!("{} for {}", command.meta().event_type, command.meta().correlation_id);
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("department").await?;
    Ok(Service::new(&bus).topics(std::env::args().skip(1)).on(carry_out).run().await?)
}
