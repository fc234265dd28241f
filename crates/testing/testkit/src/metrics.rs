//! Reads the Prometheus metrics of nodes.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::{Cluster, NodeProcess, until};

/// Returns the complete response of a node's `/metrics` endpoint.
///
/// # Errors
/// If the node does not respond, or the response has a secret.
pub async fn scrape(address: SocketAddr) -> Result<String> {
    let page = get(address, "/metrics").await?;
    crate::leaks::check("/metrics", &page)?;
    Ok(page)
}

/// Sends a GET request to a node and returns the complete response, including the status line.
///
/// # Errors
/// If the node does not respond.
pub async fn get(address: SocketAddr, path: &str) -> Result<String> {
    let request = format!("GET {path} HTTP/1.1\r\nhost: q\r\nconnection: close\r\n\r\n");
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(request.as_bytes()).await?;
    let mut page = Vec::new();
    stream.read_to_end(&mut page).await?;
    Ok(String::from_utf8_lossy(&page).into_owned())
}

/// Sums a metric over all nodes, including only the series that have all the given labels, each
/// written as `name="value"`. Returns 0 if no series matches.
///
/// # Errors
/// If a node does not respond or a value is not a number.
pub async fn sum(cluster: &Cluster, metric: &str, labels: &[&str]) -> Result<f64> {
    let mut sum = 0.0;
    for node in cluster.nodes() {
        sum += of(node, metric, labels).await?;
    }
    Ok(sum)
}

/// Waits until the [`sum`] of a metric has an expected value.
///
/// # Errors
/// If it has none within `wait`. The error has the last value.
pub async fn wait_for(
    cluster: &Cluster,
    metric: &str,
    labels: &[&str],
    wait: Duration,
    is_expected: impl Fn(f64) -> bool,
) -> Result<()> {
    until(&format!("another value of {metric} {labels:?}"), wait, async || {
        let value = sum(cluster, metric, labels).await?;
        ensure!(is_expected(value), "it is {value}");
        Ok(())
    })
    .await
}

/// Like [`sum`], for one node.
///
/// # Errors
/// As [`sum`].
pub async fn of(node: &NodeProcess, metric: &str, labels: &[&str]) -> Result<f64> {
    let found = at(node.metrics_address(), metric, labels).await;
    found.with_context(|| format!("scrape node {}", node.id()))
}

/// Like [`sum`], for the node that serves its metrics at `address`.
///
/// # Errors
/// As [`sum`].
pub async fn at(address: SocketAddr, metric: &str, labels: &[&str]) -> Result<f64> {
    let page = scrape(address).await?;
    let mut sum = 0.0;
    for line in page.lines() {
        let is_it = line.strip_prefix(metric).is_some_and(|rest| rest.starts_with(['{', ' ']))
            && labels.iter().all(|label| line.contains(label));
        if is_it {
            let value = line.rsplit(' ').next().context("the metric line has no value")?;
            sum += value.parse::<f64>().with_context(|| line.to_owned())?;
        }
    }
    Ok(sum)
}
