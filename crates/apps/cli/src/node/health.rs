//! `quipu node health`: checks each node individually for whether it serves clients.

use std::time::Duration;

use futures::future::join_all;
use quipu_client::transport::Transport;
use serde::Serialize;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::args::{Format, Global, HealthArgs};
use crate::connect::OwnNode;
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
    own_node: OwnNode,
) -> anyhow::Result<()> {
    let limit = start_point::duration(&args.timeout)?;
    let target = if args.local { own_node(&args.settings)?.1 } else { context::target(global)? };
    let (bootstrap, transport) = target.builder("quipu-cli").prepare().await?;

    let addresses = bootstrap.addresses().iter().cloned();
    let rows = join_all(addresses.map(|address| asked(&*transport, address, limit))).await;
    show(global, &rows)?;

    let silent = rows.iter().filter(|row| !row.is_serving).count();
    if silent == 0 {
        return Ok(());
    }
    let message = format!("{silent} of {} do not serve clients", rows.len());
    Err(Failure::with_code(UNAVAILABLE, message))
}

async fn asked(transport: &dyn Transport, address: String, limit: Duration) -> Row {
    let problem = match tokio::time::timeout(limit, status(transport, &address)).await {
        Ok(Ok(ServingStatus::Serving)) => None,
        Ok(Ok(_)) => Some("not ready; its /health/ready has the reason".to_owned()),
        Ok(Err(error)) => Some(format!("{error:#}")),
        Err(_) => Some(format!("no response within {} s", limit.as_secs_f64())),
    };
    Row { address, is_serving: problem.is_none(), problem }
}

/// The standard gRPC health check, of the node as a whole.
async fn status(transport: &dyn Transport, address: &str) -> anyhow::Result<ServingStatus> {
    let channel = transport.connect(address).await?;
    let answer = HealthClient::new(channel).check(HealthCheckRequest::default()).await?;
    Ok(answer.into_inner().status())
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
