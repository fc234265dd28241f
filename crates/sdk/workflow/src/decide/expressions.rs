//! The values of `if`, `for_each`, `until` and `result`. Each is stored in an event, so that
//! reading a history evaluates nothing.

use quipu_client::TimestampMs;
use quipu_expression::Expression;
use serde_json::Value;

use super::Decision;
use super::timers::after;
use crate::definition::{Millis, Shift, Step, TIMER_MS_MAX};
use crate::event::check_data;

const ITEMS_MAX: usize = 200;

impl Decision {
    /// Evaluates the conditions of a step and of its parallel step.
    pub(super) fn conditions_hold(&self, outer: &Step, step: &Step) -> Result<bool, String> {
        // Unless `outer` is parallel, it is `step` itself.
        let outer_condition =
            if outer.parallel.is_some() { outer.condition.as_ref() } else { None };
        for condition in outer_condition.into_iter().chain(&step.condition) {
            let holds = self.with_variables(|it| condition.evaluate(it));
            if !holds.map_err(|error| error.to_string())? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    pub(super) fn items(&self, for_each: &Expression) -> Result<Vec<Value>, String> {
        let list = self.value("for_each", for_each)?;
        let Value::Array(items) = list else {
            return Err(format!("for_each gives {:.64}, which is not a list", list.to_string()));
        };
        if items.len() > ITEMS_MAX {
            return Err(format!(
                "for_each gives {} items, and the limit is {ITEMS_MAX}: start several instances",
                items.len()
            ));
        }
        Ok(items)
    }

    /// The end of a sleep, or of the wait for a signal, that starts now.
    pub(super) fn wait_end(&self, step: &Step) -> Result<TimestampMs, String> {
        let Some(until) = &step.until else {
            let ms = step.sleep.map_or_else(|| step.timeout_ms(), |Millis(ms)| ms);
            return Ok(after(self.now, ms));
        };

        let value = self.value("until", until)?;
        let Some(time) = value.as_str().and_then(|it| it.parse::<jiff::Timestamp>().ok()) else {
            return Err(format!(
                "until gives {:.64}, which is not an RFC 3339 time such as 2027-01-31T09:00:00Z",
                value.to_string()
            ));
        };
        let end = TimestampMs::new(time.as_millisecond() + step.offset.map_or(0, |Shift(ms)| ms));
        if end > after(self.now, TIMER_MS_MAX) {
            return Err(format!("until gives {time}, and a step waits at most 365d"));
        }
        Ok(end.max(self.now))
    }

    pub(super) fn result(&self) -> Result<Value, String> {
        match &self.progress.definition.result {
            Some(result) => self.value("result", result),
            None => Ok(self.progress.input.clone()),
        }
    }

    fn value(&self, field: &str, expression: &Expression) -> Result<Value, String> {
        let value = self.with_variables(|it| expression.value(it));
        let value = value.map_err(|error| format!("{field}: {error}"))?;
        check_data(&format!("the value of {field}"), &value)?;
        Ok(value)
    }

    fn with_variables<T>(&self, evaluate: impl FnOnce(&[(&str, &Value)]) -> T) -> T {
        let outputs = Value::from_iter(self.progress.outputs());
        evaluate(&[("input", &self.progress.input), ("outputs", &outputs)])
    }
}
