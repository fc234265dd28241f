//! The `quipu` command as an operator runs it.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quipu_testkit::Cluster;
use serde_json::Value;
use tokio::process::Command;

/// Timeout for a command that is expected to exit on its own.
const WAIT: Duration = Duration::from_secs(300);

/// How a command ended.
#[derive(Clone, Debug)]
pub(crate) struct Ended {
    /// `None` if the command was terminated by a signal.
    pub(crate) code: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

impl Ended {
    /// Parses standard output as JSON.
    pub(crate) fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.stdout).with_context(|| format!("no JSON: {self:?}"))
    }

    /// Returns `self` if the command succeeded, and an error otherwise.
    pub(crate) fn good(self) -> Result<Self> {
        ensure!(self.code == Some(0), "{self:?}");
        Ok(self)
    }
}

/// The key of all operators' backups.
pub(crate) fn backup_key_file() -> PathBuf {
    quipu_testkit::package_dir().join("golden/backup.key")
}

/// An operator with a separate home directory.
pub(crate) struct Operator {
    home: tempfile::TempDir,
    servers: Option<String>,
}

impl Operator {
    /// Creates an operator that is configured for this cluster.
    pub(crate) fn of(cluster: &Cluster) -> Result<Self> {
        let servers = cluster.url().trim_start_matches("quipu://").to_owned();
        Ok(Self { servers: Some(servers), ..Self::new()? })
    }

    /// Creates an operator without a cluster.
    pub(crate) fn new() -> Result<Self> {
        Ok(Self { home: tempfile::tempdir()?, servers: None })
    }

    pub(crate) fn home(&self) -> &Path {
        self.home.path()
    }

    pub(crate) fn command(&self, args: &[&str]) -> Result<Command> {
        let mut command = Command::new(quipu_testkit::quipu_binary()?);
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUIPU_")) {
            command.env_remove(name);
        }
        command.args(args).env("XDG_CONFIG_HOME", self.home()).current_dir(self.home());
        command.envs(self.servers.iter().map(|servers| ("QUIPU_SERVERS", servers)));
        if !args.contains(&"--unencrypted") {
            command.env("QUIPU_BACKUP_KEY_FILE", backup_key_file());
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command.kill_on_drop(true);
        Ok(command)
    }

    pub(crate) async fn run(&self, args: &[&str]) -> Result<Ended> {
        self.run_with(args, &[]).await
    }

    /// Runs the command with additional environment variables.
    pub(crate) async fn run_with(
        &self,
        args: &[&str],
        variables: &[(&str, &str)],
    ) -> Result<Ended> {
        let mut command = self.command(args)?;
        command.envs(variables.iter().copied());
        let output = tokio::time::timeout(WAIT, command.output()).await;
        let output = output.with_context(|| format!("quipu {args:?} did not exit"))??;
        quipu_testkit::leaks::check("standard error", &String::from_utf8_lossy(&output.stderr))?;
        Ok(Ended {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout)?,
            stderr: String::from_utf8(output.stderr)?,
        })
    }
}
