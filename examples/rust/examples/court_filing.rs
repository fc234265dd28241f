//! Files a case: `court_filing CASE-123 JUV-9`

use quipu_events::Bus;
use quipu_examples::{arguments, court::CaseFiled};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let [case_id, juvenile_id] = arguments("CASE JUVENILE")?;
    let bus = Bus::from_env("court-filing").await?;
    let published = bus.publish(CaseFiled { case_id, juvenile_id }).await?;
    println!("case filed as event {}", published.id);
    Ok(())
}
