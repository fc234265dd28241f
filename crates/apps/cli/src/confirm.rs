//! Confirmation of destructive operations.

use std::io::{BufRead, IsTerminal};

use crate::exit::Failure;
use crate::output;

/// As [`confirm`] without `--yes`, but a dry run only prints a warning.
pub(crate) fn confirm_or_warn(name: &str, is_dry_run: bool, what: &str) -> anyhow::Result<()> {
    if is_dry_run {
        output::note(&format!("warning: this {what}"));
    }
    confirm(name, is_dry_run, what)
}

/// Prints a consequence that is shown even with `--yes`.
pub(crate) fn warn_of(consequence: Option<String>) {
    if let Some(text) = consequence {
        output::note(&format!("warning: {text}"));
    }
}

/// Asks the user to type the name before a destructive operation.
pub fn confirm(name: &str, yes: bool, what: &str) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!("this {what}: pass --yes")));
    }

    output::note(&format!("this {what}. Type {name} to continue:"));
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    if answer.trim() == name {
        return Ok(());
    }
    Err(Failure::usage("not confirmed; nothing was changed"))
}
