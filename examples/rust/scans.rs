//! Sends a file that is too large for an event by reference. `scans FILE` publishes its URL, size
//! and hash. `scans` runs the service that reads each file, and verifies it.

use std::fs;

use quipu_events::{Blob, Bus, Event, Nack, Service};
use serde::{Deserialize, Serialize};

#[derive(Event, Serialize, Deserialize)]
#[event(topic = "court.scan.attached")]
struct ScanAttached {
    scan: Blob,
}

async fn archive(event: ScanAttached) -> Result<(), Nack> {
    // A real service would download it from an object store.
    let data = fs::read(event.scan.url.trim_start_matches("file://"))?;
    event.scan.verify(&data).map_err(Nack::dead_letter)?;
    println!("archived {} bytes", data.len());
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let bus = Bus::from_env("scans").await?;
    let Some(file) = std::env::args().nth(1) else {
        return Ok(Service::new(&bus).on(archive).run().await?);
    };
    let url = format!("file://{}", fs::canonicalize(&file)?.display());
    bus.publish(ScanAttached { scan: Blob::of(url, &fs::read(file)?) }).await?;
    Ok(())
}
