//! The list of cases, with their expected and actual results.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Debug};

use anyhow::{Result, bail, ensure};
use quipu_proto::v1;
use quipu_types::ErrorCode;
use tonic::Code;

use crate::api::bad_input::refusal::{Refusal, Reply};

/// The expected result of a case.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Want {
    /// A successful response.
    Accepted,
    /// A typed error whose message contains this text. The request had no effect, or was a
    /// duplicate of an earlier one.
    Refused(ErrorCode, String),
    /// An error from gRPC itself, because the message could not be turned into a request.
    Grpc(Code),
}

impl From<ErrorCode> for Want {
    fn from(code: ErrorCode) -> Self {
        Self::Refused(code, String::new())
    }
}

impl<T: Into<String>> From<(ErrorCode, T)> for Want {
    fn from((code, text): (ErrorCode, T)) -> Self {
        Self::Refused(code, text.into())
    }
}

impl From<Code> for Want {
    fn from(code: Code) -> Self {
        Self::Grpc(code)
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

    /// Adds a case that expects an error, and also checks the error's fields.
    pub(crate) fn case_with<T: Debug>(
        &mut self,
        name: impl fmt::Display,
        code: ErrorCode,
        fields: &[(&str, u64)],
        seen: &Reply<T>,
    ) {
        let fields_fit = |refusal: &Refusal| {
            for (field, value) in fields {
                let found = refusal.field(field);
                ensure!(
                    found == Some(value.to_string().as_str()),
                    "field {field} is {found:?}, not {value}: {refusal}"
                );
            }
            Ok(())
        };
        let judged = verdict(&code.into(), seen).and_then(|()| match seen {
            Err(refusal) => fields_fit(refusal),
            Ok(_) => Ok(()),
        });
        self.judge(name, judged);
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

    /// Returns an error that lists every failed case. Fewer than `cases_min` cases mean that a
    /// family did not run.
    pub(crate) fn verdict(&self, cases_min: usize) -> Result<()> {
        let (count, families) = (self.names.len(), &self.counts);
        let (failed, list) = (self.failures.len(), self.failures.join("\n  "));
        ensure!(failed == 0, "{failed} of {count} cases ({families:?}) failed:\n  {list}");
        ensure!(count >= cases_min, "{count} cases ran, not {cases_min} or more: {families:?}");
        Ok(())
    }
}

fn verdict<T: Debug>(want: &Want, seen: &Reply<T>) -> Result<()> {
    match (want, seen) {
        (Want::Accepted, Ok(_)) => Ok(()),
        (Want::Refused(code, text), Err(Refusal::Typed(error))) => is_refusal(*code, text, error),
        (Want::Grpc(code), Err(Refusal::Grpc(found, _))) if code == found => Ok(()),
        (want, Ok(answer)) => {
            bail!("wanted {want:?}, was accepted: {:.200}", format!("{answer:?}"))
        }
        (want, Err(refusal)) => bail!("wanted {want:?}, saw {refusal}"),
    }
}

fn is_refusal(code: ErrorCode, text: &str, error: &v1::Error) -> Result<()> {
    let as_code = (code.to_string(), code.name().to_owned());
    let found = (error.code.clone(), error.name.clone());
    ensure!(found == as_code, "wanted {as_code:?}, saw {found:?}: {}", error.message);
    ensure!(!error.message.is_empty(), "{code} has no message");
    ensure!(error.message.contains(text), "wanted {text:?} in {:?}", error.message);
    // If a batch is known to be stored, its error must not report the effect `none`.
    let is_stored = code == ErrorCode::DuplicateSequence;
    let effect = if is_stored { v1::Effect::Unknown } else { v1::Effect::None };
    ensure!(error.effect == i32::from(effect), "effect is {}, not {effect:?}", error.effect);
    Ok(())
}
