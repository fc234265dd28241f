//! How an action or a compensation is attempted.

use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{self, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::{DAY_MS, Millis, REQUEST, TIMER, check_name};

/// Maximum timeout of an action in milliseconds. It is below the 24 hours for which a `Worker` lets
/// a handler run at most, which leaves time to store the result.
const TIMEOUT_MS_MAX: u64 = DAY_MS / 2;
const ATTEMPTS_MAX: u32 = 100;
/// A compensation gets more attempts than an action, because only an operator can follow it.
const DEFAULT_UNDO_ATTEMPTS: u32 = 20;
const DEFAULT_PAUSES: [Millis; 2] = [Millis(1_000), Millis(60_000)];
/// The compensation of an action that needs no undoing.
const NONE: &str = "none";

/// An action or a compensation, with its limits.
#[derive(Clone, Copy)]
pub(crate) struct Policy<'a> {
    pub(crate) action: &'a str,
    pub(crate) attempts: u32,
    pub(crate) timeout_ms: u64,
    /// The first pause and the longest.
    pub(super) pauses: Option<&'a [Millis]>,
}

impl Policy<'_> {
    /// The pause after `attempt` in milliseconds, without jitter.
    pub(crate) fn pause_ms(&self, attempt: u32) -> u64 {
        let pauses = self.pauses.and_then(|it| it.first_chunk::<2>().copied());
        let [Millis(first), Millis(longest)] = pauses.unwrap_or(DEFAULT_PAUSES);
        first.saturating_mul(2_u64.saturating_pow(attempt.saturating_sub(1))).min(longest)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        check_name("action", self.action)?;
        let is_range = |pauses: &[Millis]| matches!(pauses, [first, last] if first.0 <= last.0);
        let problem = if [TIMER, REQUEST, NONE].contains(&self.action) {
            "the names timer, request and none are built in: choose another name"
        } else if self.timeout_ms > TIMEOUT_MS_MAX {
            "the timeout of an action is at most 12h: start longer work, and wait for a signal"
        } else if !(1..=ATTEMPTS_MAX).contains(&self.attempts) {
            "attempts must be 1 to 100"
        } else if !self.pauses.is_none_or(is_range) {
            "pauses must be the first pause and the longest, such as [1s, 10m]"
        } else {
            return Ok(());
        };
        Err(problem.to_owned())
    }
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum Compensation {
    Name(String),
    Detailed(Details),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Details {
    action: String,
    attempts: Option<u32>,
    timeout: Option<Millis>,
    pauses: Option<Vec<Millis>>,
}

/// Unlike the parser of an untagged enum, this reports which field is wrong.
impl<'de> Deserialize<'de> for Compensation {
    fn deserialize<D: Deserializer<'de>>(source: D) -> Result<Self, D::Error> {
        source.deserialize_any(CompensationVisitor)
    }
}

struct CompensationVisitor;

impl<'de> Visitor<'de> for CompensationVisitor {
    type Value = Compensation;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a compensation: a name, or action with attempts, timeout or pauses")
    }

    fn visit_str<E: de::Error>(self, name: &str) -> Result<Compensation, E> {
        Ok(Compensation::Name(name.to_owned()))
    }

    fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<Compensation, M::Error> {
        Details::deserialize(MapAccessDeserializer::new(map)).map(Compensation::Detailed)
    }
}

impl Compensation {
    /// Returns `None` for `none`. `timeout_ms` is that of the step, and the default.
    pub(super) fn policy(&self, timeout_ms: u64) -> Option<Policy<'_>> {
        match self {
            Self::Name(action) if action == NONE => None,
            Self::Name(action) => {
                Some(Policy { action, attempts: DEFAULT_UNDO_ATTEMPTS, timeout_ms, pauses: None })
            }
            Self::Detailed(Details { action, attempts, timeout, pauses }) => Some(Policy {
                action,
                attempts: attempts.unwrap_or(DEFAULT_UNDO_ATTEMPTS),
                timeout_ms: timeout.map_or(timeout_ms, |Millis(ms)| ms),
                pauses: pauses.as_deref(),
            }),
        }
    }
}
