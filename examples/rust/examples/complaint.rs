//! Files a complaint: `complaint C-991 'Unpaid overtime'`

use quipu_events::Bus;
use quipu_examples::{arguments, complaints::ComplaintFiled};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let [id, text] = arguments("ID TEXT")?;
    let bus = Bus::from_env("complaint-service").await?;
    // Every event that follows from this one has the complaint's id as its correlation id.
    bus.publish(ComplaintFiled { id: id.clone(), text }).correlation_id(id).await?;
    Ok(())
}
