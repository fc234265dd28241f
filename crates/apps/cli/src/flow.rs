//! `quipu flow`: applies flows, and starts, shows and controls their instances.

mod list;
mod show;
mod start;
mod verbs;

use std::path::Path;

use anyhow::Context;
use quipu_events::Bus;
use quipu_workflow::{Definition, Flow, Verb};

use crate::args::{FlowVerb, Format, Global, InstanceId};
use crate::exit::Failure;
use crate::{cluster, connect, output};

/// Runs the subcommand.
pub fn run(global: &Global, verb: FlowVerb) -> anyhow::Result<()> {
    connect::block_on(Box::pin(async {
        let (targets, verb) = match verb {
            FlowVerb::Apply { file, named_file, dry_run } => {
                return apply(global, &file.or(named_file).unwrap_or_default(), dry_run).await;
            }
            FlowVerb::Start(args) => return Box::pin(start::run(global, args)).await,
            FlowVerb::Get(InstanceId { id }) => {
                let flow = flow_of(global, &id).await?;
                return show::instance(global, &flow.get_even_if_undefined(&id).await?);
            }
            FlowVerb::Status(InstanceId { id }) => {
                let flow = flow_of(global, &id).await?;
                return show::status(global, &flow.status(&id).await?);
            }
            FlowVerb::List(args) => return list::run(global, args).await,
            FlowVerb::Count { flow, filter, unfinished } => {
                return list::count(global, &flow, &filter, unfinished).await;
            }
            FlowVerb::Signal { targets, name, data } => (targets, Verb::Signal { name, data }),
            FlowVerb::Cancel { targets, reason } => (targets, Verb::Cancel { reason }),
            FlowVerb::Retry(targets) => (targets, Verb::Retry),
            FlowVerb::Skip { targets, step_output } => {
                (targets, Verb::Skip { output: step_output })
            }
            FlowVerb::Undo(targets) => (targets, Verb::Undo),
            FlowVerb::Terminate { targets, reason } => (targets, Verb::Terminate { reason }),
        };
        Box::pin(verbs::send(global, &targets, verb)).await
    }))
}

async fn connect_to_flow(global: &Global, name: &str) -> anyhow::Result<Flow> {
    Ok(Flow::new(&Bus::new(connect::client(global).await?), name))
}

async fn flow_of(global: &Global, id: &str) -> anyhow::Result<Flow> {
    let why = format!("{id:?} is not an instance: expected FLOW/KEY, as in `quipu flow list FLOW`");
    let (name, _) = id.split_once('/').ok_or_else(|| Failure::usage(why))?;
    connect_to_flow(global, name).await
}

async fn apply(global: &Global, file: &Path, is_dry_run: bool) -> anyhow::Result<()> {
    let text = cluster::read(file)?;
    let name = Definition::parse(&text).with_context(|| file.display().to_string())?.flow;
    if is_dry_run {
        output::note(&format!("flow {name} is valid; nothing was changed (--dry-run)"));
        return Ok(());
    }

    let applied = connect_to_flow(global, &name).await?.apply(&text).await?;
    for warning in &applied.warnings {
        output::note(&format!("warning: {warning}"));
    }

    let change = if applied.is_new { "is now" } else { "is unchanged" };
    match global.output {
        Format::Json => output::json(&applied),
        Format::Raw => output::line(&applied.version.to_string()),
        Format::Table => {
            output::line(&format!("flow {name} {change} at version {}", applied.version))
        }
    }
}
