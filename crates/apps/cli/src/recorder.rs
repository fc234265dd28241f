//! The metrics of commands that run as services.

use std::convert::Infallible;
use std::time::Duration;

use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio::net::TcpListener;

use crate::exit::Failure;

const UPKEEP_INTERVAL: Duration = Duration::from_millis(250);
const BUCKETS_SECONDS: [f64; 10] = [0.001, 0.005, 0.01, 0.025, 0.1, 0.25, 1.0, 5.0, 10.0, 60.0];

pub(crate) fn install() -> anyhow::Result<PrometheusHandle> {
    Ok(PrometheusBuilder::new().set_buckets(&BUCKETS_SECONDS)?.install_recorder()?)
}

/// Binds the address of `--metrics`.
pub(crate) async fn listen(address: Option<String>) -> anyhow::Result<Option<TcpListener>> {
    let Some(address) = address else { return Ok(None) };
    TcpListener::bind(&address).await.map(Some).map_err(|error| {
        Failure::usage(format!(
            "--metrics: cannot listen on {address:?}: {error}; use a free address such as \
             127.0.0.1:9464"
        ))
    })
}

/// Periodically drains the samples of histograms. Otherwise they would accumulate in memory until
/// the metrics are scraped.
pub(crate) async fn upkeep(handle: &PrometheusHandle) -> Infallible {
    loop {
        tokio::time::sleep(UPKEEP_INTERVAL).await;
        handle.run_upkeep();
    }
}
