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
        let (place, what, advice) = (place.into(), what.into(), advice.into());
        Self { severity, kind, place, what, advice }
    }
}

/// Maximum number of items that are listed individually.
const NAMED_MAX: usize = 8;

/// Formats a list such as `node 1` or `nodes 1, 2`. Long lists are cut off.
pub fn named(noun: &str, items: &[impl ToString]) -> String {
    let shown: Vec<String> = items.iter().take(NAMED_MAX).map(ToString::to_string).collect();
    let plural = if items.len() == 1 { "" } else { "s" };
    let rest = items.len() - shown.len();
    let rest = if rest == 0 { String::new() } else { format!(" and {rest} more") };
    format!("{noun}{plural} {}{rest}", shown.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_lists_are_cut_off_with_a_count() {
        assert_eq!(named("shard", &[7]), "shard 7");
        assert_eq!(named("shard", &[7, 8]), "shards 7, 8");
        let many: Vec<u32> = (1..=10).collect();
        assert_eq!(named("shard", &many), "shards 1, 2, 3, 4, 5, 6, 7, 8 and 2 more");
    }
}
