//! An example program as a process.

use std::fs::File;
use std::io::{Seek, Write};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use quipu_testkit::{signal, until};
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

use crate::WAIT;

/// Dropping it kills the process.
pub(crate) struct Program {
    name: String,
    command: Command,
    child: Child,
    /// The standard output and standard error of all its runs.
    output: NamedTempFile,
}

impl Program {
    /// Starts `line`, which is a name followed by arguments, on the cluster at `url`.
    pub(crate) fn start(url: &str, line: &str) -> Result<Self> {
        Self::start_with(url, line, Stdio::null())
    }

    /// Runs `line` with `input` as its standard input, and expects it to succeed.
    pub(crate) async fn run(url: &str, line: &str, input: &str) -> Result<()> {
        let mut file = tempfile::tempfile()?;
        file.write_all(input.as_bytes())?;
        file.rewind()?;
        Self::start_with(url, line, file.into())?.succeeds().await
    }

    fn start_with(url: &str, line: &str, input: Stdio) -> Result<Self> {
        let mut words = line.split(' ');
        let name = words.next().unwrap_or_default().to_owned();
        let output = NamedTempFile::new()?;
        let appended = File::options().append(true).open(output.path())?;
        let mut command = Command::new(binary(&name)?);
        command.args(words).env("QUIPU_SERVERS", url).kill_on_drop(true);
        command.stdin(input).stdout(appended.try_clone()?).stderr(appended);
        Ok(Self { name, child: command.spawn()?, command, output })
    }

    /// Kills the process with SIGKILL.
    pub(crate) async fn kill(&mut self) -> Result<()> {
        let has_exited = self.child.try_wait()?.is_some();
        ensure!(!has_exited, "{} exited on its own:\n{}", self.name, self.output()?);
        Ok(self.child.kill().await?)
    }

    pub(crate) fn start_again(&mut self) -> Result<()> {
        self.child = self.command.spawn()?;
        Ok(())
    }

    /// Sends SIGTERM, and expects the process to exit successfully.
    pub(crate) async fn terminate(&mut self) -> Result<()> {
        signal::terminate(self.child.id().context("the process is not running")?)?;
        self.succeeds().await
    }

    pub(crate) async fn succeeds(&mut self) -> Result<()> {
        let status = tokio::time::timeout(WAIT, self.child.wait()).await;
        let status = status.with_context(|| format!("{} did not exit", self.name))??;
        ensure!(status.success(), "{}: {status}\n{}", self.name, self.output()?);
        Ok(())
    }

    pub(crate) fn output(&self) -> Result<String> {
        Ok(std::fs::read_to_string(self.output.path())?)
    }

    /// Waits until the output contains `text`.
    pub(crate) async fn prints(&self, text: &str) -> Result<()> {
        until(&format!("{} to print {text:?}", self.name), WAIT, async || {
            let output = self.output()?;
            ensure!(output.contains(text), "it printed:\n{output}");
            Ok(())
        })
        .await
    }
}

/// Cargo stores the examples in a directory next to that of the test binary.
fn binary(name: &str) -> Result<PathBuf> {
    let test = std::env::current_exe()?;
    let mut paths = test.ancestors().map(|dir| dir.join("examples").join(name));
    let found = paths.find(|path| path.is_file());
    found.with_context(|| format!("the example {name} is not built: run `cargo build --examples`"))
}
