//! Runs clippy, with warnings as errors.

use anyhow::Result;

use crate::run::{self, DEBUG_FEATURES};

/// The code to lint.
#[derive(Clone, Copy)]
pub(crate) enum Targets {
    All,
    /// Linting the tests takes longer than linting everything else, and finds no defect of the
    /// product. The gate leaves it to `cargo xtask test --all`.
    WithoutTests,
}

/// Lints the workspace.
///
/// # Errors
///
/// If there is a warning.
pub(crate) fn check(targets: Targets) -> Result<()> {
    run::cargo(&arguments(targets))
}

/// The arguments for cargo.
pub(crate) fn arguments(targets: Targets) -> Vec<&'static str> {
    let targets: &[&str] = match targets {
        Targets::All => &["--all-targets"],
        // With examples, cargo enables the features of dev-dependencies, as it does with tests. Both
        // choices therefore share their results.
        Targets::WithoutTests => &["--lib", "--bins", "--examples"],
    };
    let deny: &[&str] = &["--", "-D", "warnings"];
    [&["clippy", "--workspace"], targets, DEBUG_FEATURES, deny].concat()
}
