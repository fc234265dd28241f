//! Reasons why the simulated process stops early.

/// The reason why the simulated process stops.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// An injected fault occurred, and the process exits as expected.
    Fault,
    /// An invariant was violated: the program has a bug.
    Violation(String),
}

/// The result of a simulation step.
pub(crate) type Step<T = ()> = Result<T, Stop>;

impl Stop {
    pub(crate) fn violation(what: impl Into<String>) -> Self {
        Self::Violation(what.into())
    }
}

/// Returns a violation unless `holds` is true.
pub(crate) fn check(holds: bool, what: impl FnOnce() -> String) -> Step {
    if holds { Ok(()) } else { Err(Stop::Violation(what())) }
}
