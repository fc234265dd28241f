//! One server process, which the benchmark starts and stops.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

const TERM_WAIT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The command to run, and the process once it has started.
#[derive(Debug)]
pub(crate) struct Server {
    name: String,
    program: PathBuf,
    arguments: Vec<String>,
    environment: Vec<(String, String)>,
    dir: PathBuf,
    /// Name of the actual server process, if it is started through wrapper scripts.
    worker: Option<&'static str>,
    child: Option<Child>,
}

impl Server {
    pub(crate) fn new(name: impl Into<String>, program: &Path, dir: &Path) -> Self {
        Self {
            name: name.into(),
            program: program.to_owned(),
            arguments: Vec::new(),
            environment: Vec::new(),
            dir: dir.to_owned(),
            worker: None,
            child: None,
        }
    }

    pub(crate) fn args<T: Into<String>>(mut self, arguments: impl IntoIterator<Item = T>) -> Self {
        self.arguments.extend(arguments.into_iter().map(Into::into));
        self
    }

    pub(crate) fn env(mut self, name: &str, value: impl Into<String>) -> Self {
        self.environment.push((name.to_owned(), value.into()));
        self
    }

    /// Sets the name of the descendant process that is the actual server.
    pub(crate) fn worker(mut self, name: &'static str) -> Self {
        self.worker = Some(name);
        self
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn log(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// The command line in shell syntax.
    pub(crate) fn command_line(&self) -> String {
        let environment: Vec<String> =
            self.environment.iter().map(|(name, value)| format!("{name}='{value}'")).collect();
        let program = self.program.display().to_string();
        [environment, vec![program], self.arguments.clone()].concat().join(" ")
    }

    pub(crate) fn start(&mut self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log())?;
        let mut command = Command::new(&self.program);
        command.args(&self.arguments).current_dir(&self.dir);
        // Do not let the servers inherit the user's `QUIPU_*` environment variables.
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUIPU_")) {
            command.env_remove(name);
        }
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let started = command.spawn();
        self.child = Some(started.with_context(|| format!("start {}", self.program.display()))?);
        Ok(())
    }

    /// Kills the server immediately (SIGKILL).
    pub(crate) fn kill(&mut self) -> Result<()> {
        for pid in self.pids() {
            signal(pid, Signal::KILL).with_context(|| format!("kill {}", self.name))?;
        }
        if let Some(mut child) = self.child.take() {
            // The process may already have exited.
            drop(child.kill());
            child.wait()?;
        }
        Ok(())
    }

    pub(crate) fn signal(&self, sent: Signal) -> Result<()> {
        let sent = self.pids().into_iter().try_for_each(|pid| signal(pid, sent));
        sent.with_context(|| format!("send a signal to {}", self.name))
    }

    /// Sends SIGTERM, and kills the server if it does not exit in time.
    pub(crate) fn terminate(&mut self) {
        for pid in self.pids() {
            // The process may already have exited.
            drop(signal(pid, Signal::TERM));
        }
        let Some(child) = &mut self.child else { return };
        let deadline = Instant::now() + TERM_WAIT;
        while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
            std::thread::sleep(POLL_INTERVAL);
        }
        drop(self.kill());
    }

    /// Describes the exit status, if the server has exited on its own.
    pub(crate) fn exit_message(&mut self) -> Option<String> {
        let status = self.child.as_mut()?.try_wait().ok()??;
        Some(format!("{} exited: {status}", self.name))
    }

    /// The id of the actual server process, without any wrapper scripts.
    pub(crate) fn pids(&self) -> Vec<u32> {
        let Some(root) = self.child.as_ref().map(Child::id) else { return Vec::new() };
        match self.worker {
            None => vec![root],
            Some(worker) => {
                let all = descendants(root);
                all.into_iter().filter(|pid| name_of(*pid).as_deref() == Some(worker)).collect()
            }
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.terminate();
    }
}

fn signal(pid: u32, signal: Signal) -> Result<()> {
    let pid = Pid::from_raw(i32::try_from(pid)?).context("a pid must be positive")?;
    Ok(kill_process(pid, signal)?)
}

fn name_of(pid: u32) -> Option<String> {
    let name = std::fs::read_to_string(format!("/proc/{pid}/comm")).ok()?;
    Some(name.trim_end().to_owned())
}

/// A process and all its descendants.
fn descendants(root: u32) -> Vec<u32> {
    let mut found = vec![root];
    let mut at = 0;
    while at < found.len() {
        let path = format!("/proc/{0}/task/{0}/children", found[at]);
        let children = std::fs::read_to_string(path).unwrap_or_default();
        found.extend(children.split_whitespace().filter_map(|pid| pid.parse::<u32>().ok()));
        at += 1;
    }
    found
}
