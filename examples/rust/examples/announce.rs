//! Publishes an event of any type: `announce bills.v1 BillSigned HR-42`

use quipu_client::NewRecord;
use quipu_events::{Bus, add_envelope};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let [topic, event_type, case] = quipu_examples::arguments("TOPIC TYPE ID")?;
    let bus = Bus::from_env("announce").await?;
    let record = NewRecord::new(topic, serde_json::json!({"id": case}).to_string());
    let record = record.key(case.clone()).header("ce_correlationid", case);
    let event = add_envelope(record, bus.service_name(), &event_type)?;
    bus.client().default_producer()?.publish(event).await?;
    Ok(())
}
