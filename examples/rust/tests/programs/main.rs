//! Typed events on three real nodes. These tests belong to the long set, because they need all the
//! example programs: run `cargo build --examples` before them.

mod batches;
mod examples;
mod program;
mod sagas;
mod services;
mod tutorial;

// The tutorial's own test.
#[expect(dead_code, reason = "its `main` runs only in the example program")]
#[path = "../../tutorial.rs"]
mod permits;

use std::time::Duration;

use anyhow::Result;
use quipu_events::AnyEvent;

/// Timeout for any condition.
const WAIT: Duration = Duration::from_secs(120);

/// All events of a topic.
async fn events(client: &quipu_client::Client, topic: &str) -> Result<Vec<AnyEvent>> {
    let records = quipu_testkit::read_all(client, topic).await?;
    records.iter().map(|record| Ok(AnyEvent::read(record, None)?)).collect()
}
