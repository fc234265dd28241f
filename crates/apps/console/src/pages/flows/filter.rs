//! The parameters that select instances, for a list and for a bulk verb.

use maud::{Html, html};
use quipu_gateway::{Problem, Result};
use quipu_types::parse_duration;
use quipu_workflow::Filter;

use crate::shown;
use crate::viewer::Viewer;

/// The values of the parameter `state` that are not states.
pub(crate) const UNFINISHED: &str = "unfinished";
pub(crate) const OVERDUE: &str = "overdue";
/// The name `step` is in use for the progress of a change.
pub(crate) const STEP: &str = "at-step";
/// Set if a verb is only for the checked rows, so that an empty selection never means all.
pub(crate) const PICKED: &str = "picked";
pub(crate) const PARAMETERS: [&str; 5] = ["state", STEP, "prefix", "tenant", "older"];

/// The parameter, the flag of `quipu flow list` and the label of each field.
const FIELDS: [(&str, &str, &str); 4] = [
    (STEP, "step", "Step"),
    ("prefix", "prefix", "Key starts with"),
    ("tenant", "tenant", "Tenant"),
    ("older", "older", "Older than, such as 2h"),
];

pub(crate) fn parse(viewer: &Viewer) -> Result<Filter> {
    let is_unfinished = viewer.text("state") == UNFINISHED;
    let is_overdue = viewer.text("state") == OVERDUE;
    let older = parse_duration(viewer.text("older").trim());
    if viewer.has("older") && older.is_none() {
        return Err(Problem::invalid("older", "use a duration such as 30m, 2h or 7d"));
    }

    Ok(Filter {
        state: if is_unfinished || is_overdue { None } else { viewer.get("state")? },
        step: viewer.get(STEP)?,
        prefix: viewer.get("prefix")?,
        tenant: viewer.get("tenant")?,
        older,
        is_unfinished,
        is_overdue,
    })
}

/// The command that lists the same instances.
pub(crate) fn command(viewer: &Viewer) -> String {
    let mut words = vec![format!("quipu flow list {}", viewer.name)];
    match viewer.text("state").as_str() {
        "" => {}
        flag @ (UNFINISHED | OVERDUE) => words.push(format!("--{flag}")),
        state => words.push(format!("--state {}", shown::quoted(state))),
    }
    for (name, flag, _) in FIELDS {
        if viewer.has(name) {
            words.push(format!("--{flag} {}", shown::quoted(&viewer.text(name))));
        }
    }
    words.join(" ")
}

/// Whether a field of [`form`] is filled in.
pub(super) fn is_narrowed(viewer: &Viewer) -> bool {
    FIELDS.iter().any(|(name, ..)| viewer.has(name))
}

pub(super) fn form(viewer: &Viewer) -> Html {
    html! {
        form #filters .tools
            action=(viewer.path)
            autocomplete="off"
            autocapitalize="none"
            data-keep
        {
            (viewer.hidden(&["state"]))
            @for (name, _, label) in FIELDS {
                input name=(name) value=(viewer.text(name)) placeholder=(label) aria-label=(label);
            }
            button.button { "Filter" }
        }
    }
}
