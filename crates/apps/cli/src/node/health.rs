//! `quipu node health`: checks each node individually for whether it serves clients.

use std::time::Duration;

use futures::future::join_all;
use quipu_client::transport::Transport;
use serde::Serialize;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::args::{Format, Global, HealthArgs};
use crate::connect::{FindOwnNode, SERVICE};
use crate::exit::{Failure, UNAVAILABLE};
use crate::{context, output, start_point};

/// The result for one node.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Row {
    address: String,
    is_serving: bool,
    /// Why it does not serve.
    problem: Option<String>,
}

/// Runs the subcommand.
pub(super) async fn run(
    global: &Global,
    args: HealthArgs,
    find_own_node: FindOwnNode,
) -> anyhow::Result<()> {
    let timeout = start_point::duration(&args.timeout)?;
    let target =
        if args.local { find_own_node(&args.settings)?.target } else { context::target(global)? };
    let (bootstrap, transport) = target.builder(SERVICE).prepare().await?;

    let addresses = bootstrap.addresses().iter().cloned();
    let rows = join_all(addresses.map(|address| check_node(&*transport, address, timeout))).await;
    show(global, &rows)?;

    let failed_count = rows.iter().filter(|row| !row.is_serving).count();
    if failed_count == 0 {
        return Ok(());
    }
    let message = format!("{failed_count} of {} do not serve clients", rows.len());
    Err(Failure::with_code(UNAVAILABLE, message))
}

async fn check_node(transport: &dyn Transport, address: String, timeout: Duration) -> Row {
    let problem = match tokio::time::timeout(timeout, status(transport, &address)).await {
        Ok(Ok(ServingStatus::Serving)) => None,
        Ok(Ok(_)) => Some("not ready; its /health/ready has the reason".to_owned()),
        Ok(Err(error)) => Some(format!("{error:#}")),
        Err(_) => Some(format!("no response within {} s", timeout.as_secs_f64())),
    };
    Row { address, is_serving: problem.is_none(), problem }
}

/// The standard gRPC health check, of the node as a whole.
async fn status(transport: &dyn Transport, address: &str) -> anyhow::Result<ServingStatus> {
    let channel = transport.connect(address).await?;
    let response = HealthClient::new(channel).check(HealthCheckRequest::default()).await?;
    Ok(response.into_inner().status())
}

fn show(global: &Global, rows: &[Row]) -> anyhow::Result<()> {
    match global.output {
        Format::Json => output::json(&rows),
        Format::Raw => {
            rows.iter().filter(|row| row.is_serving).try_for_each(|row| output::line(&row.address))
        }
        Format::Table => output::table(
            &["address", "serves", "problem"],
            rows.iter().map(|row| {
                let serves = if row.is_serving { "yes" } else { "no" };
                vec![
                    row.address.clone(),
                    serves.to_owned(),
                    row.problem.clone().unwrap_or_default(),
                ]
            }),
        ),
    }
}
