//! `quipu doctor`: what is wrong, where, and what to do.

mod report;

use std::path::Path;

use anyhow::Context;
use quipu_client::Client;
use quipu_client::framework::leaders::NODE_WAIT;
use quipu_insight::doctor::cluster::{self, Sample};
use quipu_insight::doctor::finding::{Finding, Severity};
use quipu_insight::doctor::views::Observer;
use quipu_insight::doctor::{kafka, nodes, views};

use crate::args::{DoctorArgs, Global};
use crate::exit::{FAILED, Failure};
use crate::{connect, context, start_point};
use quipu_insight::doctor::builds::Builds;

/// Checks the data directory of a stopped node. The flag asks for a read of every segment.
pub type ExamineDir = fn(&Path, bool) -> anyhow::Result<Vec<Finding>>;

/// How long the instances of flows are counted.
const FLOWS_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// Runs the subcommand.
pub fn run(global: &Global, args: &DoctorArgs, examine_dir: ExamineDir) -> anyhow::Result<()> {
    let mut findings = match &args.dir {
        Some(dir) => examine_dir(dir, args.thorough)?,
        None => connect::block_on(Box::pin(examine(global, args)))?,
    };
    for finding in &mut findings {
        finding.advice = global.hint(&finding.advice);
    }

    report::print(global, &findings)?;
    let count = findings.iter().filter(|finding| finding.severity != Severity::Note).count();
    if count == 0 {
        return Ok(());
    }
    Err(Failure::with_code(FAILED, format!("{count} problem(s) need attention")))
}

async fn examine(global: &Global, args: &DoctorArgs) -> anyhow::Result<Vec<Finding>> {
    let interval = start_point::duration(&args.interval).context("--interval")?;
    let target = context::target(global)?;
    let client = match connect(&target).await {
        Ok(client) => client,
        Err(error) if error.is_unavailable() => {
            return Ok(vec![cluster::unreachable(&target.servers, &error)]);
        }
        Err(error) => return Err(error.into()),
    };

    let admin = client.admin();
    let first = Sample::take(&admin, Observer::Command, None).await;
    tokio::time::sleep(interval).await;
    let second = Sample::take(&admin, Observer::Command, None).await;

    match (first, second) {
        (Ok(first), Ok(second)) => {
            let mut findings = cluster::findings(&first, &second);
            let responding = second
                .views
                .nodes()
                .into_iter()
                .filter(|it| !second.views.silent.contains_key(&it.node_id));
            let builds = Builds::collect(&admin, responding).await;
            findings.extend(nodes::mixed_builds(&second.views, &builds));
            findings.extend(kafka::findings(&second.views).await);
            let flow_findings =
                quipu_insight::doctor::flows::findings(&client, &second.queues, FLOWS_TIMEOUT)
                    .await;
            findings.extend(flow_findings);
            findings.sort_by_key(|it| it.severity);
            Ok(findings)
        }
        (Err(error), _) | (_, Err(error)) if error.is_unavailable() => {
            Ok(vec![cluster::unreachable(&target.servers, &error)])
        }
        (Err(error), _) | (_, Err(error)) => Err(error.into()),
    }
}

async fn connect(target: &connect::Target) -> quipu_client::Result<Client> {
    let builder = target.builder("quipu-doctor");
    builder.connect_timeout(NODE_WAIT).request_timeout(views::CLUSTER_TIMEOUT).connect().await
}
