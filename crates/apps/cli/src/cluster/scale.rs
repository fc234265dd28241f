//! `quipu cluster scale`: makes the cluster consist of the nodes at a list of addresses.

use std::time::Duration;

use anyhow::{Context, ensure};
use quipu_client::{Admin, ScalePlan, ScaleRequest};
use tokio::time::Instant;

use crate::args::{Format, Global, ScaleArgs};
use crate::confirm::confirm;
use crate::exit::{self, Failure, UNAVAILABLE};
use crate::{connect, output, start_point, waiting};

/// How long a refusal is retried after the cluster has come up, because some nodes start later.
const START_WAIT: Duration = Duration::from_secs(30);
const CHANGED: &str =
    "the members changed in the meantime: repeat this command to see the new plan";

pub(super) async fn run(global: &Global, args: ScaleArgs) -> anyhow::Result<()> {
    let limit = args.timeout.as_deref().map(start_point::duration).transpose();
    let limit = limit.context("--timeout")?.unwrap_or(Duration::MAX);
    let preview = ScaleRequest {
        addresses: args.addresses.iter().map(|address| address.trim().to_owned()).collect(),
        remove_only: args.remove_only,
        lower_replication: args.lower_replication,
        validate_only: true,
        timeout_ms: 0,
    };

    let ask = async || {
        let admin = connect::client(global).await?.admin();
        anyhow::Ok((admin.scale(preview.clone()).await?, admin))
    };

    let waits_for_start = args.timeout.is_some() && !args.remove_only && !args.if_reachable;
    let started = Instant::now();
    let planned = within(limit, "the cluster did not respond", async {
        let mut starting_until = started;
        loop {
            let error = match ask().await {
                Err(error) if waits_for_start => error,
                planned => return planned,
            };
            if exit::code_of(&error) == UNAVAILABLE {
                starting_until = Instant::now() + START_WAIT;
            } else if Instant::now() >= starting_until {
                return Err(error);
            }
            output::note(&format!("waiting for the cluster: {error:#}"));
            tokio::time::sleep(Duration::from_secs(2)).await;
        }
    });

    let (plan, admin) = match planned.await {
        Err(error) if args.if_reachable && exit::code_of(&error) == UNAVAILABLE => {
            output::note(&format!("warning: the cluster was not scaled: {error:#}"));
            return Ok(());
        }
        planned => planned?,
    };

    let limit = limit.saturating_sub(started.elapsed());
    let steps = steps(&plan);
    if global.output == Format::Json {
        output::json(&plan)?;
    } else {
        steps.iter().try_for_each(|step| output::line(step))?;
    }

    let mut warnings = plan.warnings.clone();
    if steps.is_empty() {
        output::note("nothing to do");
    } else if !args.dry_run {
        let what =
            if plan.remove.is_empty() { "moves replicas" } else { "removes nodes permanently" };
        confirm("scale", args.yes, what)?;
        let late = "scaling is not complete: keep all nodes running, and repeat this command";
        warnings = within(limit, late, apply(&admin, &preview, &plan)).await?.warnings;
        output::note("scaling is complete: nodes that are not listed can be stopped");
    }

    for warning in &warnings {
        output::note(&format!("warning: {warning}"));
    }
    Ok(())
}

async fn within<T>(
    limit: Duration,
    late: &str,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    let late = |_| Failure::with_code(UNAVAILABLE, format!("--timeout has passed, and {late}"));
    tokio::time::timeout(limit, work).await.map_err(late)?
}

fn steps(plan: &ScalePlan) -> Vec<String> {
    let keep =
        plan.keep.iter().map(|(node, at)| format!("stop decommissioning node {node} ({at})"));
    let missing = plan.missing.iter().map(|at| format!("wait for a node to join at {at}"));
    let remove = plan.remove.iter().map(|(node, at)| format!("remove node {node} ({at})"));
    let pending = plan.pending.iter().map(|work| format!("wait: {work}"));
    let rebalance = plan.needs_rebalance.then(|| "rebalance".to_owned());
    keep.chain(missing).chain(remove).chain(pending).chain(rebalance).collect()
}

/// Carries out a confirmed plan, and returns the final state. No change is repeated while it waits,
/// so that a later command with another list prevails.
async fn apply(
    admin: &Admin,
    preview: &ScaleRequest,
    plan: &ScalePlan,
) -> anyhow::Result<ScalePlan> {
    let ask = || admin.scale(preview.clone());
    let change = async || {
        let now = ask().await?;
        ensure!(now.remove.keys().all(|node| plan.remove.contains_key(node)), CHANGED);
        anyhow::Ok(admin.scale(ScaleRequest { validate_only: false, ..preview.clone() }).await?)
    };
    while !change().await?.missing.is_empty() {
        waiting::wait_until_done(ask, |now| {
            let count = now.missing.len();
            let at = now.missing.join(", ");
            let advice = "start one there, or see its log; a removed node must be restarted";
            (count > 0).then(|| (count, format!("no node has joined at {at}: {advice}")))
        })
        .await?;
    }

    let is_overruled = |now: &ScalePlan| now.remove.len() + now.keep.len() + now.missing.len() > 0;
    let settle = async || {
        waiting::wait_until_done(ask, |now| {
            let report = [&now.pending[..], &now.warnings].concat().join("; ");
            (!now.pending.is_empty() && !is_overruled(now)).then_some((now.pending.len(), report))
        })
        .await?;
        let now = ask().await?;
        ensure!(!is_overruled(&now), CHANGED);
        anyhow::Ok(now)
    };

    let settled = settle().await?;
    if !settled.needs_rebalance {
        return Ok(settled);
    }
    admin.rebalance(0).await?;
    settle().await
}
