//! Confirmation of destructive operations.

use std::io::{BufRead, IsTerminal};

use crate::exit::Failure;
use crate::output;

/// As [`confirm`] without `--yes`, but a dry run only prints a warning.
pub(crate) fn confirm_or_warn(name: &str, is_dry_run: bool, effect: &str) -> anyhow::Result<()> {
    if is_dry_run {
        warn_of_effect(effect);
        return Ok(());
    }
    prompt(name, effect)
}

/// Prints the effect that a command would have without `--dry-run`.
pub(crate) fn warn_of_effect(effect: &str) {
    output::note(&format!("warning: this {effect}"));
}

/// Prints a consequence that is shown even with `--yes`.
pub(crate) fn warn_of(consequence: Option<String>) {
    if let Some(text) = consequence {
        output::note(&format!("warning: {text}"));
    }
}

/// Asks the user to type the name before a destructive operation, unless `--yes` was given.
pub fn confirm(name: &str, yes: bool, effect: &str) -> anyhow::Result<()> {
    if yes { Ok(()) } else { prompt(name, effect) }
}

fn prompt(name: &str, effect: &str) -> anyhow::Result<()> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage(format!("this {effect}: pass --yes")));
    }

    output::note(&format!("this {effect}. Type {name} to continue:"));
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    if answer.trim() == name {
        return Ok(());
    }
    Err(Failure::usage("not confirmed; nothing was changed"))
}
