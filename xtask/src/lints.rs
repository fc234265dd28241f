//! Runs clippy, with warnings as errors.

use anyhow::Result;

use crate::{debug, run};

/// A warning fails the run, but does not hide those of other crates.
const DENY: &[&str] = &["--keep-going", "--", "-D", "warnings"];

/// The code to lint.
#[derive(Clone, Copy)]
pub(crate) enum Targets {
    All,
    /// Linting the tests takes longer than linting everything else, and finds no defect of the
    /// product. The gate leaves it to the long set.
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
    debug::arguments("clippy", &[targets, DENY].concat())
}

/// The arguments with which cargo lints `quipu` without the features of the debug build. No other
/// task but a release compiles the code that replaces them.
pub(crate) fn plain_arguments() -> Vec<&'static str> {
    [&["clippy", "--package=quipu"], DENY].concat()
}

/// The arguments with which cargo checks the documentation, including that of private items.
pub(crate) fn rustdoc_arguments() -> Vec<&'static str> {
    let deny = r#"--config=build.rustdocflags="-D warnings -A rustdoc::private-intra-doc-links""#;
    debug::arguments("doc", &["--no-deps", "--document-private-items", "--keep-going", deny])
}
