//! Snapshots of the machine and of the servers' metrics.

use std::time::Duration;

use anyhow::{Context, Result};
use quipu_usage::{Snapshot, Usage};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::plan::Plan;

pub(crate) async fn snapshot(plan: &Plan) -> Result<Snapshot> {
    let mut pages = Vec::new();
    for address in &plan.metrics {
        pages.push(scrape(address).await.with_context(|| format!("scrape {address}"))?);
    }
    let (servers, disk) = (plan.server_pids.clone(), plan.disk.clone());
    // Reading /proc takes a millisecond or two, so keep it off the sending thread.
    tokio::task::spawn_blocking(move || Snapshot::take(&servers, disk.as_deref(), pages)).await?
}

pub(crate) async fn usage_since(earlier: &Snapshot, plan: &Plan) -> Result<Usage> {
    Ok(snapshot(plan).await?.since(earlier, std::process::id(), &plan.own_pids))
}

async fn scrape(address: &str) -> Result<String> {
    const LIMIT: Duration = Duration::from_secs(5);
    let asked = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nhost: q\r\nconnection: close\r\n\r\n").await?;
        let mut page = Vec::new();
        stream.read_to_end(&mut page).await?;
        Ok(String::from_utf8_lossy(&page).into_owned())
    };
    tokio::time::timeout(LIMIT, asked).await.context("the request timed out")?
}
