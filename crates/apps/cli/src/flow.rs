//! `quipu flow`: applies flows, and starts, shows and controls their instances.

use std::path::Path;

use anyhow::Context;
use quipu_client::{Start, framework, stop_signal};
use quipu_events::Bus;
use quipu_insight::text::cut;
use quipu_insight::{flows, queues};
use quipu_workflow::{Definition, Filter, Flow, FlowState, Instance, Verb};
use serde_json::json;

use crate::args::{FlowVerb, Format, Global, InstanceId, InstancesArgs, StartArgs};
use crate::confirm::confirm;
use crate::exit::{FAILED, Failure, UNAVAILABLE};
use crate::output::optional;
use crate::start_point::{self, time};
use crate::{cluster, connect, output};

/// The length of an input, an output or an error in a table. `-o json` has all of it.
const CELL_CHARS: usize = 160;

/// Runs the subcommand.
pub fn run(global: &Global, verb: FlowVerb) -> anyhow::Result<()> {
    connect::block_on(Box::pin(async {
        let (instance, verb, request_id) = match verb {
            FlowVerb::Apply { file, named_file, dry_run } => {
                return apply(global, &file.or(named_file).unwrap_or_default(), dry_run).await;
            }
            FlowVerb::Start(args) => return start(global, args).await,
            FlowVerb::Get(instance) => {
                return show(global, &flow_of(global, &instance).await?.get(&instance.id).await?);
            }
            FlowVerb::List(args) => return list(global, args).await,
            FlowVerb::Signal { instance, name, data, request_id } => {
                (instance, Verb::Signal { name, data }, request_id)
            }
            FlowVerb::Cancel { instance, reason } => (instance, Verb::Cancel { reason }, None),
            FlowVerb::Retry(instance) => (instance, Verb::Retry, None),
            FlowVerb::Skip { instance, yes } => {
                confirm(&instance.id, yes, flows::effect(&Verb::Skip))?;
                (instance, Verb::Skip, None)
            }
            FlowVerb::Terminate { instance, reason, yes } => {
                let verb = Verb::Terminate { reason };
                confirm(&instance.id, yes, flows::effect(&verb))?;
                (instance, verb, None)
            }
        };

        let flow = flow_of(global, &instance).await?;
        let id = instance.id;
        let state = flow.send(&id, verb, request_id.as_deref()).await?;
        match global.output {
            Format::Json => output::json(&json!({ "id": id, "state": state })),
            Format::Raw => output::line(&state.to_string()),
            Format::Table => output::line(&format!("{id} is {state}")),
        }
    }))
}

async fn connect_to_flow(global: &Global, name: &str) -> anyhow::Result<Flow> {
    Ok(Flow::new(&Bus::new(connect::client(global).await?), name))
}

async fn flow_of(global: &Global, InstanceId { id }: &InstanceId) -> anyhow::Result<Flow> {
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

async fn start(global: &Global, args: StartArgs) -> anyhow::Result<()> {
    let wait = args.wait.as_deref().map(start_point::duration).transpose()?;
    let flow = connect_to_flow(global, &args.flow).await?;
    let mut start = flow.start(&args.input);
    if let Some(key) = args.key {
        start = start.key(key);
    }
    if let Some(tenant) = args.tenant {
        start = start.tenant(tenant);
    }
    let id = start.await?;

    let Some(wait) = wait else {
        return match global.output {
            Format::Json => output::json(&json!({ "id": id })),
            Format::Raw | Format::Table => output::line(&id),
        };
    };

    output::note(&format!("waiting for {id}"));
    let instance = tokio::select! {
        finished = flow.finished(&id) => finished?,
        () = tokio::time::sleep(wait) => flow.get(&id).await?,
        () = stop_signal() => anyhow::bail!("interrupted; {id} continues"),
    };

    // A closed output must not end the command, whose exit code would then mean "completed".
    let print_result = show(global, &instance);
    let state = instance.state;
    if matches!(state, FlowState::Running | FlowState::Compensating) {
        return Err(Failure::with_code(UNAVAILABLE, format!("{id} is still {state}")));
    }
    if state != FlowState::Completed {
        return Err(Failure::with_code(FAILED, format!("{id} did not complete: it is {state}")));
    }
    print_result
}

async fn list_flows(global: &Global) -> anyhow::Result<()> {
    let client = connect::client(global).await?;
    let summaries = flows::list(&client, &queues::list(&client.queues(), None).await?).await?;
    if summaries.iter().any(|it| it.state == queues::State::Unknown) {
        output::note(
            "queues are unknown without the permission join:flow.NAME.*, if they were deleted, or \
             while a leader does not respond",
        );
    }
    output::list(global, &summaries, &["flow", "tasks", "queues"], |summary| {
        vec![
            summary.flow.clone(),
            optional(summary.tasks(|count| count.to_string())),
            summary.state.label().to_owned(),
        ]
    })
}

async fn list(global: &Global, args: InstancesArgs) -> anyhow::Result<()> {
    let Some(name) = args.flow else { return list_flows(global).await };

    let since = start_point::since(args.since.as_deref().unwrap_or("all"), framework::wall())?
        .map(Start::Timestamp);
    let is_unfinished = args.unfinished || args.state.is_some_and(|it| !it.is_finished());
    let filter = Filter { since, is_unfinished, state: args.state, limit: args.count };
    let listing = connect_to_flow(global, &name).await?.list(filter).await?;

    let header = ["instance", "state", "step", "version", "tenant", "changed"];
    output::list(global, &listing.instances, &header, |instance| {
        vec![
            instance.id.clone(),
            instance.state.to_string(),
            optional(instance.step.as_ref()),
            instance.version.to_string(),
            optional(instance.tenant.as_ref()),
            time(instance.updated_at),
        ]
    })?;
    if listing.is_truncated {
        output::note("there are more instances: raise -n, or narrow the list");
    }
    Ok(())
}

fn show(global: &Global, instance: &Instance) -> anyhow::Result<()> {
    let Instance { id, state, version, correlation_id, .. } = instance;
    match global.output {
        Format::Json => return output::json(instance),
        Format::Raw => return output::line(&state.to_string()),
        Format::Table => output::line(&format!("{id}   {state}   version {version}"))?,
    }

    let print_field = |name: &str, text: &str| output::line(&format!("{name:<7}{text}"));
    if let Some(error) = &instance.error {
        print_field("error", error)?;
    }
    for wait in &instance.waits {
        let step =
            flows::waiting_step(instance, wait).map(|step| format!("{step}: ")).unwrap_or_default();
        let message = global.hint(&wait.message);
        let until = wait.until.map(|end| format!(" (until {})", time(end))).unwrap_or_default();
        print_field("waits", &format!("{step}{message}{until}"))?;
    }
    if let Some(tenant) = &instance.tenant {
        print_field("tenant", tenant)?;
    }
    print_field("trace", correlation_id)?;
    print_field("input", &cut(&instance.input.to_string(), CELL_CHARS))?;

    let steps = instance.steps.iter().map(|step| {
        let result = step.error.clone().or_else(|| step.output.as_ref().map(ToString::to_string));
        let result = cut(&optional(result), CELL_CHARS);
        let attempts = match step.undo_attempts {
            0 => step.attempts.to_string(),
            undo => format!("{}, undo {undo}", step.attempts),
        };
        vec![step.id.clone(), step.state.to_string(), attempts, result]
    });
    let history = instance.history.iter().map(|entry| {
        let step = optional(entry.event.step());
        let detail = cut(&entry.event.detail(), CELL_CHARS);
        vec![entry.revision.to_string(), time(entry.time), entry.event.name(), step, detail]
    });

    output::line("")?;
    output::table(&["step", "state", "attempts", "result"], steps)?;
    output::line("")?;
    output::table(&["revision", "time", "event", "step", "detail"], history)
}
