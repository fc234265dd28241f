//! The definition of a flow, as `docs/reference/flows.md` describes it.

mod action;
mod duration;
mod outline;
mod pivot;
mod step;

use std::collections::BTreeSet;

use quipu_client::{Error, ErrorCode, Result};
use quipu_expression::Expression;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_saphyr::Spanned;

pub(crate) use action::Policy;
pub(crate) use duration::{Millis, Shift};
pub use outline::StepOutline;
pub(crate) use step::{OnFailure, Step};

/// The built-in action that ends waits. Every worker offers the built-in actions.
pub(crate) const TIMER: &str = "timer";
/// The built-in action that answers requests.
pub(crate) const REQUEST: &str = "request";
/// Maximum size in bytes of a definition, an input, an output or a signal's data.
pub(crate) const BYTES_MAX: usize = 64 << 10;
pub(crate) const DAY_MS: u64 = 86_400_000;
/// Maximum duration of a timer in milliseconds. A timer is a delayed record, and this is the
/// longest delay that queues support.
pub(crate) const TIMER_MS_MAX: u64 = 365 * DAY_MS;
/// Maximum number of steps in a flow. A step may need two queues, for its action and its
/// compensation, and a topic has at most 100 queues.
const STEPS_MAX: usize = 40;
const NAME_BYTES_MAX: usize = 64;
/// Maximum nesting depth of YAML; a valid definition has up to 7 levels. It bounds the stack, most
/// of which the parser of expressions may need.
const YAML_DEPTH_MAX: usize = 10;

/// The steps of a flow.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Definition {
    /// The name by which programs refer to the flow.
    pub flow: String,
    /// A title for people.
    pub name: Option<String>,
    /// A description for people.
    pub description: Option<String>,
    compensation: Option<bool>,
    pub(crate) result: Option<Expression>,
    pub(crate) deadline: Option<Millis>,
    pub(crate) steps: Vec<Step>,
}

impl Definition {
    /// Parses and checks a definition in YAML or JSON.
    ///
    /// # Errors
    /// `INVALID_FLOW`, with the line.
    pub fn parse(text: &str) -> Result<Self> {
        check_size("the definition", text.len()).map_err(invalid)?;
        let definition: Self = from_yaml(text).map_err(invalid)?;
        check_name("flow", &definition.flow).map_err(invalid)?;
        let count = definition.leaves().count();
        if definition.steps.is_empty() || count > STEPS_MAX {
            return Err(invalid(format!("the flow has {count} steps: use 1 to {STEPS_MAX}")));
        }
        if let Some(result) = &definition.result {
            check_variables(result).map_err(|why| invalid(format!("result: {why}")))?;
        }

        let mut ids = BTreeSet::new();
        let steps = definition
            .steps
            .iter()
            .flat_map(|step| [step].into_iter().chain(step.parallel.iter().flatten()));
        for (index, step) in steps.enumerate() {
            let is_new_id = ids.insert(&step.id);
            let result = if is_new_id {
                step.check().and_then(|()| definition.check_position(step))
            } else {
                Err("an earlier step has the same id: rename one of them".to_owned())
            };
            if let Err(reason) = result {
                let line = line_of_step(text, index).unwrap_or_default();
                return Err(invalid(format!("{line}step {:.64}: {reason}", step.id)));
            }
        }
        Ok(definition)
    }

    /// Stands in for a definition that was deleted.
    pub(crate) fn without_steps(flow: &str) -> Self {
        Self {
            flow: flow.to_owned(),
            name: None,
            description: None,
            compensation: None,
            result: None,
            deadline: None,
            steps: Vec::new(),
        }
    }

    /// The steps in their order, with a parallel step replaced by its branches.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().flat_map(Step::branches)
    }

    /// The actions and compensations, and the built-in actions.
    pub(crate) fn actions(&self) -> BTreeSet<&str> {
        let policies = self.leaves().flat_map(Step::policies);
        policies.map(|it| it.action).chain([TIMER, REQUEST]).collect()
    }

    /// Whether steps are ever undone.
    pub(crate) fn compensates(&self) -> bool {
        self.compensation.unwrap_or(true)
    }
}

fn check_variables(expression: &Expression) -> Result<(), String> {
    expression.check_variables(&["input", "outputs"]).map_err(|it| it.to_string())
}

/// The start of a message about the step with this index, counted in the order of the text.
fn line_of_step(text: &str, index: usize) -> Option<String> {
    #[derive(Deserialize)]
    struct Outline {
        #[serde(alias = "flow")]
        id: Spanned<String>,
        #[serde(alias = "parallel")]
        steps: Option<Vec<Outline>>,
    }

    // Without an outline, the message only lacks its line.
    let outer_steps = from_yaml::<Outline>(text).ok()?.steps?;
    let mut steps =
        outer_steps.iter().flat_map(|step| [step].into_iter().chain(step.steps.iter().flatten()));
    Some(format!("line {}: ", steps.nth(index)?.id.referenced.line()))
}

/// Whether a line has a condition that starts with `!`. YAML would read that negation as a tag, and
/// drop it.
fn has_unquoted_negation(line: &str) -> bool {
    if line.trim().starts_with('#') {
        return false;
    }
    line.split(['{', ','])
        .filter_map(|field| field.trim_start_matches([' ', '-']).strip_prefix("if: "))
        .any(|condition| condition.trim().starts_with('!'))
}

/// Parses YAML. An error is one line that starts with its location.
pub(crate) fn from_yaml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    for (number, line) in (1..).zip(text.lines()) {
        if has_unquoted_negation(line) {
            return Err(format!("line {number}: put a condition that starts with ! in quotes"));
        }
    }

    let text = quipu_client::framework::trim_yaml(text);
    let options = serde_saphyr::options! {
        // Templates, such as those of Helm, often quote numbers.
        coerce_quoted_scalars: true,
        // The sizes count an alias as its content, so that a short text cannot take long to parse.
        budget: serde_saphyr::budget! {
            max_depth: YAML_DEPTH_MAX,
            max_nodes: BYTES_MAX / 2,
            max_total_scalar_bytes: 4 * BYTES_MAX,
        },
    };
    serde_saphyr::from_str_with_options(text, options).map_err(|error| {
        let message =
            error.without_snippet().render_with_formatter(&serde_saphyr::UserMessageFormatter);
        let reason = message.lines().next().unwrap_or_default();
        let Some(location) = error.location() else { return format!("{reason:.500}") };
        let position = format!("line {}, column {}", location.line(), location.column());
        format!(
            "{position}: {:.500}",
            reason.strip_suffix(&format!(" at {position}")).unwrap_or(reason)
        )
    })
}

/// Checks the length and the characters of a name. Dots are not allowed, so that a permission on
/// `flow.NAME.*` covers no other flow.
pub(crate) fn check_name(kind: &str, name: &str) -> Result<(), String> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    let start = format!("{name:.80}");
    Err(format!(
        "invalid {kind} name {start:?}: use 1 to {NAME_BYTES_MAX} letters, digits, - and _"
    ))
}

pub(crate) fn check_size(what: &str, bytes: usize) -> Result<(), String> {
    if bytes > BYTES_MAX {
        return Err(format!("{what} has {bytes} bytes, and the limit is {BYTES_MAX}"));
    }
    Ok(())
}

pub(crate) fn invalid(message: String) -> Error {
    Error::local(ErrorCode::InvalidFlow, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistake_is_reported_with_its_line() {
        for (step, expected) in [
            ("{id: a, action: x}", "same id"),
            ("{id: b, parallel: [{id: a, action: x}]}", "same id"),
            ("{id: b, action: x, retries: 3}", "retries"),
            ("{id: b, action: x, sleep: 1s}", "exactly one of"),
            ("{id: b, action: x, timeout: 30}", "not a duration"),
            ("{id: b, action: x, timeout: 1d}", "at most 12h"),
            ("{id: b, action: x, attempts: 0}", "1 to 100"),
            ("{id: b, action: 'x,y'}", "invalid action name"),
            ("{id: b, action: x, compensation: timer}", "built in"),
            ("{id: b, action: x, if: inptu.ok}", "inptu"),
            ("{id: b, sleep: 1s, compensation: x}", "only to an action"),
            ("{id: b, sleep: 1s, timeout: 1s}", "only to an action or a signal"),
            ("{id: b, signal: x}", "needs a timeout"),
            ("{id: b, action: request}", "built in"),
            ("{id: b, action: x, pauses: [1m, 1s]}", "the longest"),
            ("{id: b, action: x, compensation: {action: z, attempts: 0}}", "1 to 100"),
            ("{id: b, action: x, for_each: input.all, pivot: true}", "cannot be a pivot"),
            ("{id: b, action: x, for_each: inptu.all}", "inptu"),
            ("{id: b, action: x, until: input.due}", "exactly one of"),
            ("{id: b, signal: x, until: input.due, timeout: 1d}", "not both"),
            ("{id: b, sleep: 1s, offset: -1d}", "only to until"),
            ("{id: b, sleep: 1s, on_failure: undo}", "after the pivot a"),
            ("{id: b, on_failure: pause, parallel: [{id: c, action: x}]}", "its branches"),
            ("{id: b, parallel: []}", "at least one step"),
            ("{id: b, parallel: [{id: c, parallel: []}]}", "none of them"),
        ] {
            let text = format!("flow: f\nsteps:\n- {{id: a, action: x}}\n- {step}");
            let error = Definition::parse(&text).unwrap_err().to_string();
            assert!(error.contains("line 4") && error.contains(expected), "{step}: {error}");
        }
    }

    #[test]
    fn an_action_between_a_compensated_step_and_the_pivot_needs_a_compensation() {
        for (field, is_valid) in [
            ("attempts: 1", false),
            ("compensation: none", true),
            ("compensation: z", true),
            ("pivot: true", true),
        ] {
            let text = format!(
                "flow: f\nsteps: [{{id: a, action: x, compensation: z}}, \
                 {{id: b, action: x, {field}}}, {{id: c, action: x}}]"
            );
            assert_eq!(Definition::parse(&text).is_ok(), is_valid, "{field}");
        }
    }

    #[test]
    fn the_deepest_definition_is_valid_also_with_quoted_numbers() {
        let compensation = "{action: z, attempts: '2', pauses: [1s, 1m]}";
        let branch = format!("{{id: b, action: x, compensation: {compensation}}}");
        Definition::parse(&format!("flow: f\nsteps: [{{id: a, parallel: [{branch}]}}]")).unwrap();
    }

    #[test]
    fn a_second_document_is_reported_without_advice_for_programmers() {
        let error = Definition::parse("flow: f\nsteps: [{id: a, action: x}]\n---\nflow: g\n")
            .unwrap_err()
            .to_string();
        assert!(error.contains("single YAML document") && !error.contains("from_str"), "{error}");
    }

    #[test]
    fn a_separator_at_the_end_is_not_a_second_document() {
        Definition::parse("---\nflow: f\nsteps: [{id: a, action: x}]\n---\n\n").unwrap();
    }

    #[test]
    fn a_definition_is_bounded() {
        let accepts = |steps, padding| {
            let steps = String::from_iter((0..steps).map(|n| format!("{{id: s{n}, action: x}},")));
            Definition::parse(&format!("flow: f\nsteps: [{steps}]{}", " ".repeat(padding))).is_ok()
        };
        assert!(accepts(40, 0) && !accepts(41, 0) && !accepts(0, 0) && !accepts(1, BYTES_MAX));
    }

    #[test]
    fn nesting_and_aliases_are_bounded() {
        let step = format!("{{id: b, if: '{}1'}}", "1?1:".repeat(490));
        let nested = format!("{}{step}{}", "{id: a, parallel: [".repeat(30), "]}".repeat(30));
        let repeated = format!("&a {{id: {}}}{}", "a".repeat(10_000), ", *a".repeat(30));
        for steps in [nested, repeated] {
            let error = Definition::parse(&format!("flow: f\nsteps: [{steps}]")).unwrap_err();
            assert!(error.to_string().contains("too complex"), "{error}");
        }
    }

    #[test]
    fn the_example_of_the_reference_is_valid_and_is_read_back_from_its_stored_form() {
        let page = include_str!("../../../../docs/reference/flows.md");
        let (_, text) = page.split("```").nth(1).unwrap().split_once('\n').unwrap();
        let definition = Definition::parse(text).unwrap();
        let stored = serde_json::to_string(&definition).unwrap();
        assert_eq!(serde_json::from_str::<Definition>(&stored).unwrap(), definition);
    }
}
