//! A problem that the doctor found.

use serde::Serialize;

/// The severity of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Something does not work.
    Error,
    /// Something works, but in a degraded state.
    Warning,
    /// Worth knowing; the cluster counts as healthy.
    Note,
}

impl Severity {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Error => "error",
            Self::Warning => "warning",
            Self::Note => "note",
        }
    }
}

/// What is wrong, where, and what to do. Field names are those of the JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    pub severity: Severity,
    /// A stable identifier for scripts. Its meaning never changes.
    pub kind: &'static str,
    /// Where the problem is, such as `node 3`, `shards 1, 2`, `group sms`, or a file.
    pub place: String,
    pub what: String,
    pub advice: String,
}

impl Finding {
    pub fn new(
        severity: Severity,
        kind: &'static str,
        place: impl Into<String>,
        what: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        let place = place.into();
        let what = what.into();
        let advice = advice.into();
        Self { severity, kind, place, what, advice }
    }
}
