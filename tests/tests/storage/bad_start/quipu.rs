//! Runs the `quipu` command as a user would.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result};
use tokio::process::Command;

/// Timeout for a command that is expected to exit on its own.
const WAIT: Duration = Duration::from_secs(30);

/// How a command ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ended {
    /// `None` if the command was terminated by a signal.
    pub(crate) code: Option<i32>,
    /// The command's standard error.
    pub(crate) stderr: String,
}

/// Runs `quipu` with the given arguments, and with no `QUIPU_` variables other than the given ones.
pub(crate) async fn run(args: &[&str], variables: &[(&str, &str)]) -> Result<Ended> {
    let mut command = Command::new(quipu_testkit::quipu_binary()?);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUIPU_")) {
        command.env_remove(name);
    }
    command.args(args).envs(variables.iter().copied()).kill_on_drop(true);
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
    let output = tokio::time::timeout(WAIT, command.output()).await;
    let output = output.with_context(|| format!("quipu {args:?} did not exit"))??;
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    Ok(Ended { code: output.status.code(), stderr })
}
