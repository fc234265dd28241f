//! Bounds the time and the stack of one validation.
//!
//! `jsonschema` has no such bounds, and a small schema with nested alternatives can take
//! exponential time. So every subschema is compiled as `{"if": {METER}, "then": SUBSCHEMA}`. The
//! custom keyword counts steps. When none are left it is false, the remaining subschemas are
//! skipped, and the caller discards the result. `jsonschema` passes no context to a keyword, so the
//! count is thread-local.

use std::cell::Cell;
use std::collections::HashSet;
use std::ptr;

use jsonschema::{Keyword, ValidationError};
use serde_json::Value;

use super::graph::{Argument, Node, size};

/// Maximum stack that a validation may use: half of the stack of an ordinary thread.
const STACK_BYTES_MAX: usize = 1 << 20;
/// Strings and names are charged for each block of this size.
const BLOCK_BYTES: usize = 16;
/// The bytes that the name of a property counts in addition to its length.
const NAME_OVERHEAD_BYTES: usize = 4;
const ARGUMENTS_PER_STEP: usize = 16;
const ITEMS_PER_STEP: usize = 4;
const STEPS_PER_HASHED_VALUE: usize = 4;
/// The steps that a `multipleOf` with a fraction counts as. It is expensive, because `jsonschema`
/// divides with integers of arbitrary size.
const DIVISION_STEPS: usize = 100;
const CHEAP_PATTERN_STATES: usize = 4;

thread_local! {
    static STEPS_LEFT: Cell<usize> = const { Cell::new(0) };
    static STACK_START: Cell<usize> = const { Cell::new(0) };
}

/// Runs a validation and subtracts its steps from `steps`. `None` if the steps or the stack ran out.
pub(super) fn run<T>(steps: &mut usize, validation: impl FnOnce() -> T) -> Option<T> {
    STEPS_LEFT.set(*steps);
    STACK_START.set(stack_position());
    let result = validation();
    *steps = STEPS_LEFT.get();
    if *steps > 0 { Some(result) } else { None }
}

/// Subtracts steps from the current validation. Returns whether any steps and stack are left.
pub(super) fn spend(steps: usize) -> bool {
    let has_stack = STACK_START.get().abs_diff(stack_position()) < STACK_BYTES_MAX;
    STEPS_LEFT.set(if has_stack { STEPS_LEFT.get().saturating_sub(steps) } else { 0 });
    STEPS_LEFT.get() > 0
}

fn stack_position() -> usize {
    let local = 0_u8;
    ptr::from_ref(std::hint::black_box(&local)).addr()
}

/// The cost of the keywords of one subschema, without the subschemas below it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Meter {
    fixed_steps: usize,
    steps_per_string_block: usize,
    steps_per_name_block: usize,
    reads_all_items: bool,
}

impl Meter {
    pub(super) fn new(node: &Node, is_cheap: impl Fn(&str) -> bool) -> Self {
        let states =
            |pattern: &str| if is_cheap(pattern) { CHEAP_PATTERN_STATES } else { states(pattern) };
        let string_states = node.value("pattern").and_then(Value::as_str).map_or(0, states);
        let name_states: usize =
            node.map("patternProperties").keys().map(|pattern| states(pattern)).sum();

        let arguments_size: usize = node
            .keywords
            .iter()
            .filter(|(keyword, _)| **keyword != "properties")
            .map(|(_, argument)| Argument::size(argument))
            .sum();
        let mut fixed_steps = 1 + arguments_size / ARGUMENTS_PER_STEP;
        if node.value("multipleOf").is_some_and(Value::is_f64) {
            fixed_steps += DIVISION_STEPS;
        }

        Self {
            fixed_steps,
            steps_per_string_block: 1 + string_states,
            steps_per_name_block: 1 + name_states,
            reads_all_items: node.has("uniqueItems"),
        }
    }

    fn steps(&self, value: &Value) -> usize {
        let value_steps = match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => 0,
            Value::String(text) => {
                text.len().saturating_mul(self.steps_per_string_block) / BLOCK_BYTES
            }
            Value::Array(_) if self.reads_all_items => STEPS_PER_HASHED_VALUE * size(value),
            Value::Array(items) => items.len() / ITEMS_PER_STEP,
            Value::Object(members) => {
                let bytes: usize =
                    members.keys().map(|name| name.len() + NAME_OVERHEAD_BYTES).sum();
                bytes.saturating_mul(self.steps_per_name_block) / BLOCK_BYTES
            }
        };
        self.fixed_steps + value_steps
    }
}

impl<'i> Keyword<'i> for Meter {
    fn validate(&self, _: &'i Value) -> Result<(), ValidationError<'i>> {
        // This keyword appears only in the condition of an `if`, for which `jsonschema` calls
        // `is_valid` and never `validate`.
        Ok(())
    }

    fn is_valid(&self, value: &'i Value) -> bool {
        // Measuring a value takes time too, so first check that the validation has not ended.
        let has_steps = spend(0);
        has_steps && spend(self.steps(value))
    }
}

/// Estimates the number of states of a regular expression. In the worst case, matching visits each
/// state for each byte.
fn states(pattern: &str) -> usize {
    const STATES_MAX: usize = 1 << 20;
    let mut enclosing_totals = Vec::new();
    let mut total = 0_usize;
    let mut last_atom_states = 0_usize;
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        last_atom_states = match character {
            '(' => {
                enclosing_totals.push(std::mem::take(&mut total));
                0
            }
            ')' => {
                let group_states = total;
                total = enclosing_totals.pop().unwrap_or(0);
                group_states
            }
            '{' => {
                let counts: String = characters.by_ref().take_while(|it| *it != '}').collect();
                let count = counts.split(',').filter_map(|it| it.trim().parse().ok()).max();
                total = total.saturating_sub(last_atom_states);
                last_atom_states.saturating_mul(count.unwrap_or(1)).min(STATES_MAX)
            }
            '[' => {
                while let Some('\\') = characters.find(|it| matches!(it, ']' | '\\')) {
                    characters.next();
                }
                1
            }
            '\\' => usize::from(characters.next().is_some()),
            '*' | '+' | '?' => continue,
            _ => 1,
        };
        total = (total + last_atom_states).min(STATES_MAX);
    }
    total
}

/// `uniqueItems`. `jsonschema`'s hash ignores the nesting of arrays, so a value can be built on
/// which it takes quadratic time.
pub(super) struct UniqueItems;

impl<'i> Keyword<'i> for UniqueItems {
    fn validate(&self, value: &'i Value) -> Result<(), ValidationError<'i>> {
        if self.is_valid(value) {
            Ok(())
        } else {
            Err(ValidationError::custom("items are repeated"))
        }
    }

    fn is_valid(&self, value: &'i Value) -> bool {
        let Some(items) = value.as_array() else { return true };
        let mut seen = HashSet::new();
        for item in items {
            let is_new = seen.insert(normal_form(item).to_string());
            if !is_new {
                return false;
            }
        }
        true
    }
}

/// A form in which equal values have the same text: sorted names, and `1` for `1.0`.
fn normal_form(value: &Value) -> Value {
    match value {
        Value::Number(number) if number.is_f64() => {
            // No 64-bit integer reaches 2e19, so a larger float has no other spelling.
            let whole = number.as_f64().filter(|it| it.fract() == 0.0 && it.abs() < 2e19);
            // Adding zero turns -0 into 0.
            let integer = whole.and_then(|it| format!("{:.0}", it + 0.0).parse().ok());
            integer.unwrap_or_else(|| value.clone())
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value.clone(),
        Value::Array(items) => items.iter().map(normal_form).collect(),
        Value::Object(members) => {
            let mut members: Vec<_> = members.iter().collect();
            members.sort_unstable_by_key(|(name, _)| *name);
            members.into_iter().map(|(name, member)| (name, normal_form(member))).collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repetitions_multiply_the_states_of_a_regular_expression() {
        assert_eq!(states(r"[a-f\]{9}]{8}-\d{2,4}"), 13);
        assert_eq!(states("(x(ab){10}){20}y"), 421);
        assert_eq!(states(r"\p{L}+"), 1);
    }
}
