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
            FlowVerb::Get(it) => {
                return show(global, &flow_of(global, &it).await?.get(&it.id).await?);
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

async fn named(global: &Global, name: &str) -> anyhow::Result<Flow> {
    Ok(Flow::new(&Bus::new(connect::client(global).await?), name))
}

async fn flow_of(global: &Global, InstanceId { id }: &InstanceId) -> anyhow::Result<Flow> {
    let why = format!("{id:?} is not an instance: expected FLOW/KEY, as in `quipu flow list FLOW`");
    let (name, _) = id.split_once('/').ok_or_else(|| Failure::usage(why))?;
    named(global, name).await
}

async fn apply(global: &Global, file: &Path, is_dry_run: bool) -> anyhow::Result<()> {
    let text = cluster::read(file)?;
    let name = Definition::parse(&text).with_context(|| file.display().to_string())?.flow;
    if is_dry_run {
        output::note(&format!("flow {name} is valid; nothing was changed (--dry-run)"));
        return Ok(());
    }

    let applied = named(global, &name).await?.apply(&text).await?;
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
    let flow = named(global, &args.flow).await?;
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
    let shown = show(global, &instance);
    let state = instance.state;
    if matches!(state, FlowState::Running | FlowState::Compensating) {
        return Err(Failure::with_code(UNAVAILABLE, format!("{id} is still {state}")));
    }
    let failure = Failure::with_code(FAILED, format!("{id} did not complete: it is {state}"));
    if state == FlowState::Completed { shown } else { Err(failure) }
}

async fn list(global: &Global, args: InstancesArgs) -> anyhow::Result<()> {
    let Some(name) = args.flow else {
        let client = connect::client(global).await?;
        let all = flows::list(&client, &queues::list(&client.queues(), None).await?).await?;
        if all.iter().any(|it| it.state == queues::State::Unknown) {
            output::note(
                "queues are unknown without the permission join:flow.NAME.*, if they were deleted, or while a leader does not respond",
            );
        }
        return output::list(global, &all, &["flow", "tasks", "queues"], |it| {
            vec![
                it.flow.clone(),
                optional(it.tasks(|it| it.to_string())),
                it.state.word().to_owned(),
            ]
        });
    };

    let since = start_point::since(args.since.as_deref().unwrap_or("all"), framework::wall())?
        .map(Start::Timestamp);
    let is_unfinished = args.unfinished || args.state.is_some_and(|it| !it.is_finished());
    let filter = Filter { since, is_unfinished, state: args.state, limit: args.count };
    let listing = named(global, &name).await?.list(filter).await?;

    let header = ["instance", "state", "step", "version", "tenant", "changed"];
    output::list(global, &listing.instances, &header, |it| {
        let [step, tenant] = [&it.step, &it.tenant].map(|it| optional(it.as_ref()));
        let state = it.state.to_string();
        let version = it.version.to_string();
        vec![it.id.clone(), state, step, version, tenant, time(it.updated_at)]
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

    let waits = instance.waits.iter().map(|it| {
        let until = it.until.map(|it| format!(" (until {})", time(it))).unwrap_or_default();
        let step =
            flows::waiting_step(instance, it).map(|it| format!("{it}: ")).unwrap_or_default();
        ("waits", Some(step + &global.hint(&it.message) + &until))
    });
    let facts = [("error", instance.error.clone())].into_iter().chain(waits).chain([
        ("tenant", instance.tenant.clone()),
        ("trace", Some(correlation_id.clone())),
        ("input", Some(cut(&instance.input.to_string(), CELL_CHARS))),
    ]);
    for (name, text) in facts.filter_map(|(name, text)| Some((name, text?))) {
        output::line(&format!("{name:<7}{text}"))?;
    }

    let steps = instance.steps.iter().map(|it| {
        let result = it.error.clone().or_else(|| it.output.as_ref().map(ToString::to_string));
        let result = cut(&optional(result), CELL_CHARS);
        let attempts = match it.undo_attempts {
            0 => it.attempts.to_string(),
            undo => format!("{}, undo {undo}", it.attempts),
        };
        vec![it.id.clone(), it.state.to_string(), attempts, result]
    });
    let history = instance.history.iter().map(|it| {
        let step = optional(it.event.step());
        let detail = cut(&it.event.detail(), CELL_CHARS);
        vec![it.revision.to_string(), time(it.time), it.event.name(), step, detail]
    });

    output::line("")?;
    output::table(&["step", "state", "attempts", "result"], steps)?;
    output::line("")?;
    output::table(&["revision", "time", "event", "step", "detail"], history)
}
