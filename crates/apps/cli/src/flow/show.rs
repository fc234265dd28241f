//! Prints an instance, its status, and counts of instances.

use quipu_insight::flows;
use quipu_insight::text::cut;
use quipu_workflow::{Counts, Entry, Instance, Status, StepStatus};

use crate::args::{Format, Global};
use crate::output::{self, counted, marked_overdue, optional};
use crate::start_point::time;

/// The length of an input, an output or an error in a table. `-o json` has all of it.
const CELL_CHARS: usize = 160;

/// An instance has no version until a worker has started it.
pub(super) fn version(number: u64) -> String {
    optional((number > 0).then_some(number))
}

pub(super) fn status(global: &Global, status: &Status) -> anyhow::Result<()> {
    match global.output {
        Format::Json => output::json(status),
        Format::Raw => output::line(&status.state.to_string()),
        Format::Table => {
            let state = marked_overdue(status.state, status.is_overdue);
            let step = status.step.as_ref().map(|it| format!(" at step {it}")).unwrap_or_default();
            output::line(&format!("{} is {state}{step}", status.id))
        }
    }
}

pub(super) fn counts(global: &Global, counts: &Counts) -> anyhow::Result<()> {
    match global.output {
        Format::Json => output::json(counts),
        Format::Raw => output::line(&counts.total.to_string()),
        Format::Table => {
            let rows = counts.groups.iter().map(|it| {
                let step = optional(it.step.as_ref());
                vec![it.state.to_string(), step, version(it.version), it.count.to_string()]
            });
            output::table(&["state", "step", "version", "instances"], rows)?;
            let total = counted(counts.total, "instance");
            output::line(&format!("{total}, {} overdue", counts.overdue))
        }
    }
}

pub(super) fn instance(global: &Global, instance: &Instance) -> anyhow::Result<()> {
    match global.output {
        Format::Json => return output::json(instance),
        Format::Raw => return output::line(&instance.state.to_string()),
        Format::Table => summary(global, instance)?,
    }

    output::line("")?;
    output::table(&["step", "state", "attempts", "result"], instance.steps.iter().map(step_row))?;
    output::line("")?;
    let header = ["revision", "time", "author", "event", "step", "detail"];
    output::table(&header, instance.history.iter().map(history_row))
}

fn summary(global: &Global, instance: &Instance) -> anyhow::Result<()> {
    let state = marked_overdue(instance.state, instance.is_overdue);
    output::line(&format!("{}   {state}   version {}", instance.id, version(instance.version)))?;

    let print_field = |name: &str, text: &str| output::line(&format!("{name:<7}{text}"));
    if let Some(error) = &instance.error {
        print_field("error", error)?;
    }
    if let Some(error) = instance.compensation_error() {
        let step = optional(instance.failed_step.as_ref());
        print_field("undo", &format!("the compensation of {step} failed: {error}"))?;
    }
    for wait in &instance.waits {
        let step =
            flows::waiting_step(instance, wait).map(|step| format!("{step}: ")).unwrap_or_default();
        let message = global.hint(&wait.message);
        let until = wait.until.map(|end| format!(" (until {})", time(end))).unwrap_or_default();
        print_field("waits", &format!("{step}{message}{until}"))?;
    }
    if !instance.verbs.is_empty() {
        print_field("verbs", &instance.verbs.join(", "))?;
    }
    let pivots = instance.steps.iter().filter(|it| it.is_pivot);
    let pivots = Vec::from_iter(pivots.map(|it| it.id.as_str())).join(", ");
    if !pivots.is_empty() {
        print_field("pivot", &(pivots + if instance.is_past_pivot { " (passed)" } else { "" }))?;
    }
    if let Some(tenant) = &instance.tenant {
        print_field("tenant", tenant)?;
    }
    print_field("trace", &instance.correlation_id)?;
    print_field("input", &cut(&instance.input.to_string(), CELL_CHARS))?;
    if let Some(result) = instance.result.as_ref().filter(|it| **it != instance.input) {
        print_field("result", &cut(&result.to_string(), CELL_CHARS))?;
    }
    Ok(())
}

fn step_row(step: &StepStatus) -> Vec<String> {
    let doubt = if step.is_in_doubt { " (effect unknown)" } else { "" };
    let attempts = match step.undo_attempts {
        0 => step.attempts.to_string(),
        undo => format!("{}, undo {undo}", step.attempts),
    };
    let result = step.error.clone().or_else(|| step.output.as_ref().map(ToString::to_string));
    let result = cut(&optional(result), CELL_CHARS);
    vec![step.id.clone(), format!("{}{doubt}", step.state), attempts, result]
}

fn history_row(entry: &Entry) -> Vec<String> {
    let answers = entry.request.map(|it| format!(" (for {it})")).unwrap_or_default();
    vec![
        entry.revision.to_string(),
        time(entry.time),
        optional(entry.author.as_ref()),
        format!("{}{answers}", entry.event.name()),
        optional(entry.event.step()),
        cut(&entry.event.detail(), CELL_CHARS),
    ]
}
