//! The definition of a flow, as `docs/reference/flows.md` describes it.

use std::collections::BTreeSet;

use quipu_client::{Error, ErrorCode, Result};
use quipu_expression::Condition;
use quipu_types::{parse_duration_ms, print_duration};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_saphyr::Spanned;

/// The built-in action, which every worker offers.
pub(crate) const TIMER: &str = "timer";
/// Maximum size in bytes of a definition, an input, an output or a signal's data.
pub(crate) const BYTES_MAX: usize = 64 << 10;
pub(crate) const DAY_MS: u64 = 86_400_000;
/// Maximum duration of a timer in milliseconds. A timer is a delayed record, and this is the
/// longest delay that queues support.
pub(crate) const TIMER_MS_MAX: u64 = 365 * DAY_MS;
/// Maximum timeout of an action in milliseconds. It is below the 24 hours for which a `Worker` lets
/// a handler run at most, which leaves time to store the result.
const TIMEOUT_MS_MAX: u64 = DAY_MS / 2;
/// Maximum number of steps in a flow. A step may need two queues, for its action and its
/// compensation, and a topic has at most 100 queues.
const STEPS_MAX: usize = 40;
const ATTEMPTS_MAX: u32 = 100;
const DEFAULT_ATTEMPTS: u32 = 5;
const DEFAULT_TIMEOUT_MS: u64 = 60_000;
const NAME_BYTES_MAX: usize = 64;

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
    pub(crate) compensation: Option<bool>,
    pub(crate) compensate_failed_step: Option<UndoFailed>,
    pub(crate) deadline: Option<Millis>,
    pub(crate) steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Step {
    pub(crate) id: String,
    pub(crate) name: Option<String>,
    description: Option<String>,
    #[serde(rename = "if")]
    pub(crate) condition: Option<Condition>,
    pub(crate) action: Option<String>,
    pub(crate) compensation: Option<String>,
    timeout: Option<Millis>,
    attempts: Option<u32>,
    pub(crate) sleep: Option<Millis>,
    pub(crate) signal: Option<String>,
    pub(crate) parallel: Option<Vec<Step>>,
}

/// When a step that did not succeed is undone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Value", rename_all = "lowercase")]
pub(crate) enum UndoFailed {
    Unknown,
    True,
    False,
}

impl TryFrom<Value> for UndoFailed {
    type Error = &'static str;

    fn try_from(value: Value) -> Result<Self, Self::Error> {
        match value.to_string().trim_matches('"') {
            "unknown" => Ok(Self::Unknown),
            "true" => Ok(Self::True),
            "false" => Ok(Self::False),
            _ => Err("compensate_failed_step must be unknown, true or false"),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct Millis(pub(crate) u64);

impl TryFrom<String> for Millis {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        if let Some(ms) = parse_duration_ms(&text)
            && (1..=TIMER_MS_MAX).contains(&ms)
        {
            return Ok(Self(ms));
        }
        Err(format!("\"{text:.64}\" is not a duration of 1ms to 365d, such as 30s"))
    }
}

impl From<Millis> for String {
    fn from(time: Millis) -> Self {
        print_duration(time.0)
    }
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

        let mut ids = BTreeSet::new();
        let steps = definition
            .steps
            .iter()
            .flat_map(|step| [step].into_iter().chain(step.parallel.iter().flatten()));
        for (index, step) in steps.enumerate() {
            let is_new_id = ids.insert(&step.id);
            let result = if is_new_id {
                step.check()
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
            compensate_failed_step: None,
            deadline: None,
            steps: Vec::new(),
        }
    }

    /// The steps in their order, with a parallel step replaced by its branches.
    pub(crate) fn leaves(&self) -> impl Iterator<Item = &Step> {
        self.steps.iter().flat_map(Step::branches)
    }

    /// The actions and compensations, and the timer.
    pub(crate) fn actions(&self) -> BTreeSet<&str> {
        let names = self.leaves().flat_map(|step| [&step.action, &step.compensation]);
        names.filter_map(Option::as_deref).chain([TIMER]).collect()
    }
}

impl Step {
    /// The steps of a parallel step, or else this step.
    pub(crate) fn branches(&self) -> &[Self] {
        self.parallel.as_deref().unwrap_or_else(|| std::slice::from_ref(self))
    }

    pub(crate) fn timeout_ms(&self) -> u64 {
        self.timeout.map_or(DEFAULT_TIMEOUT_MS, |Millis(ms)| ms)
    }

    pub(crate) fn attempts(&self) -> u32 {
        self.attempts.unwrap_or(DEFAULT_ATTEMPTS)
    }

    fn check(&self) -> Result<(), String> {
        check_name("step", &self.id)?;
        if let Some(signal) = &self.signal {
            check_name("signal", signal)?;
        }
        let actions = || self.action.iter().chain(&self.compensation);
        for action in actions() {
            check_name("action", action)?;
        }
        if let Some(condition) = &self.condition {
            condition.check_variables(&["input", "outputs"]).map_err(|it| it.to_string())?;
        }

        let is_action = self.action.is_some();
        let is_signal = self.signal.is_some();
        let kinds = [is_action, is_signal, self.sleep.is_some(), self.parallel.is_some()];
        let problem = if kinds.into_iter().filter(|is_given| *is_given).count() != 1 {
            "give exactly one of action, sleep, signal and parallel"
        } else if !is_action && (self.compensation.is_some() || self.attempts.is_some()) {
            "compensation and attempts apply only to an action: remove them"
        } else if !is_action && !is_signal && self.timeout.is_some() {
            "timeout applies only to an action or a signal: remove it"
        } else if is_signal && self.timeout.is_none() {
            "a signal needs a timeout, such as 7d"
        } else if is_action && self.timeout_ms() > TIMEOUT_MS_MAX {
            "the timeout of an action is at most 12h: start longer work, and wait for a signal"
        } else if !(1..=ATTEMPTS_MAX).contains(&self.attempts()) {
            "attempts must be 1 to 100"
        } else if actions().any(|it| it == TIMER) {
            "the action timer is built in: choose another name"
        } else if self.branches().is_empty()
            || self.branches().iter().any(|it| it.parallel.is_some())
        {
            "parallel needs at least one step, and none of them may be parallel"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }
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
    serde_saphyr::from_str(text).map_err(|error| {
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
            ("{id: b, parallel: []}", "at least one step"),
            ("{id: b, parallel: [{id: c, parallel: []}]}", "none of them"),
        ] {
            let text = format!("flow: f\nsteps:\n- {{id: a, action: x}}\n- {step}");
            let error = Definition::parse(&text).unwrap_err().to_string();
            assert!(error.contains("line 4") && error.contains(expected), "{step}: {error}");
        }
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
    fn the_example_of_the_reference_is_valid_and_is_read_back_from_its_stored_form() {
        let page = include_str!("../../../../docs/reference/flows.md");
        let (_, text) = page.split("```").nth(1).unwrap().split_once('\n').unwrap();
        let definition = Definition::parse(text).unwrap();
        let stored = serde_json::to_string(&definition).unwrap();
        assert_eq!(serde_json::from_str::<Definition>(&stored).unwrap(), definition);
    }
}
