//! The list of cases, with their expected and actual results.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug};

use anyhow::{Result, bail, ensure};
use quipu_proto::v1;
use quipu_types::ErrorCode;

use crate::groups::bad_input::refusal::{Refusal, Reply};

/// The expected result of a case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Want {
    /// A successful response.
    Accepted,
    /// A typed error with effect `none` whose message contains this text.
    Refused(ErrorCode, String),
}

impl From<(ErrorCode, &str)> for Want {
    fn from((code, words): (ErrorCode, &str)) -> Self {
        Self::Refused(code, words.to_owned())
    }
}

impl From<(ErrorCode, String)> for Want {
    fn from((code, words): (ErrorCode, String)) -> Self {
        Self::Refused(code, words)
    }
}

/// All cases of a run. Failures are gathered, so that one run shows all of them.
#[derive(Debug, Default)]
pub(crate) struct Catalogue {
    family: &'static str,
    counts: BTreeMap<&'static str, usize>,
    names: BTreeSet<String>,
    failures: Vec<String>,
}

impl Catalogue {
    /// Sets the family to which the following cases belong.
    pub(crate) fn family(&mut self, name: &'static str) {
        self.family = name;
    }

    /// Adds a case and compares its reply with the expected result.
    pub(crate) fn case<T: Debug>(
        &mut self,
        name: impl fmt::Display,
        want: impl Into<Want>,
        seen: &Reply<T>,
    ) {
        self.judge(name, verdict(&want.into(), seen));
    }

    /// Adds a case that the caller has already checked.
    pub(crate) fn judge(&mut self, name: impl fmt::Display, verdict: Result<()>) {
        let name = format!("{}: {name}", self.family);
        *self.counts.entry(self.family).or_default() += 1;
        if let Err(reason) = verdict {
            self.failures.push(format!("{name}: {reason:#}"));
        }
        if !self.names.insert(name.clone()) {
            self.failures.push(format!("{name}: duplicate case name"));
        }
    }

    /// Records a failure that does not belong to a case.
    pub(crate) fn note(&mut self, what: impl fmt::Display, outcome: Result<()>) {
        if let Err(reason) = outcome {
            self.failures.push(format!("{}: {what}: {reason:#}", self.family));
        }
    }

    /// The number of cases so far.
    pub(crate) fn count(&self) -> usize {
        self.names.len()
    }

    /// Formats the number of cases per family.
    pub(crate) fn summary(&self) -> String {
        let families: Vec<String> =
            self.counts.iter().map(|(name, count)| format!("{name} {count}")).collect();
        format!("{} cases ({})", self.count(), families.join(", "))
    }

    /// Returns an error that lists every failed case.
    pub(crate) fn verdict(&self) -> Result<()> {
        if self.failures.is_empty() {
            return Ok(());
        }
        let (count, list) = (self.failures.len(), self.failures.join("\n  "));
        bail!("{count} of {} failed:\n  {list}", self.summary())
    }
}

fn verdict<T: Debug>(want: &Want, seen: &Reply<T>) -> Result<()> {
    match (want, seen) {
        (Want::Accepted, Ok(_)) => Ok(()),
        (Want::Refused(code, words), Err(Refusal::Typed(error))) => is_refusal(*code, words, error),
        (want, Ok(answer)) => bail!("wanted {want:?}, was accepted: {}", short(answer)),
        (want, Err(refusal)) => bail!("wanted {want:?}, saw {refusal}"),
    }
}

fn is_refusal(code: ErrorCode, words: &str, error: &v1::Error) -> Result<()> {
    let as_code = (code.to_string(), code.name().to_owned());
    let found = (error.code.clone(), error.name.clone());
    ensure!(found == as_code, "wanted {as_code:?}, saw {found:?}: {}", error.message);
    ensure!(error.message.contains(words), "wanted {words:?} in {:?}", error.message);
    let none = i32::from(v1::Effect::None);
    ensure!(error.effect == none, "effect is {}, not none: {}", error.effect, error.message);
    Ok(())
}

fn short(answer: &impl Debug) -> String {
    let text = format!("{answer:?}");
    text.chars().take(200).collect()
}
