//! One server process.

use std::ffi::OsString;
use std::fs::File;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use parking_lot::Mutex;
use rustix::process::Signal;

use crate::{signal, until};

/// A node of a test cluster. Its settings last for the whole test, while its process can be stopped
/// and restarted.
#[derive(Debug)]
pub struct NodeProcess {
    id: u64,
    dir: PathBuf,
    flags: Vec<String>,
    client: SocketAddr,
    metrics: SocketAddr,
    /// Failpoints to arm for the next start only.
    failpoints: Option<String>,
    variables: Vec<(String, String)>,
    /// Whether the process's standard error goes to a pipe that has no reader.
    is_unread: bool,
    /// The words before the executable in the command line.
    prefix: Vec<String>,
    /// The executable, if it is not [`quipu_binary`].
    binary: Option<PathBuf>,
    child: Option<Child>,
}

impl NodeProcess {
    /// Describes a node; [`Self::start`] starts it.
    #[must_use]
    pub fn new(
        id: u64,
        dir: PathBuf,
        client: SocketAddr,
        metrics: SocketAddr,
        flags: Vec<String>,
    ) -> Self {
        Self {
            id,
            dir,
            flags,
            client,
            metrics,
            failpoints: None,
            variables: Vec::new(),
            is_unread: false,
            prefix: Vec::new(),
            binary: None,
            child: None,
        }
    }

    /// The node id.
    #[must_use]
    pub const fn id(&self) -> u64 {
        self.id
    }

    /// Where clients connect.
    #[must_use]
    pub const fn client_address(&self) -> SocketAddr {
        self.client
    }

    /// Where other nodes connect.
    ///
    /// # Panics
    /// Panics if the settings have no `listeners.peer`.
    #[must_use]
    pub fn peer_address(&self) -> SocketAddr {
        let set = self.flags.iter().rev().find_map(|flag| flag.strip_prefix("listeners.peer="));
        set.and_then(|address| address.parse().ok()).expect("the cluster sets listeners.peer")
    }

    /// The address of the metrics and health endpoints.
    #[must_use]
    pub const fn metrics_address(&self) -> SocketAddr {
        self.metrics
    }

    /// The node's directory, which contains `data/` and `log`.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Changes the node's directory, for example to a copied disk image. The node must be stopped.
    pub fn set_dir(&mut self, dir: PathBuf) {
        assert!(self.child.is_none(), "node {} is running", self.id);
        self.dir = dir;
    }

    /// Adds or replaces a `key=value` setting for the next start.
    pub fn set_flag(&mut self, flag: &str) {
        self.flags.push(flag.to_owned());
    }

    /// Sets an environment variable for the process, from the next start on.
    pub fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.push((name.to_owned(), value.to_owned()));
    }

    /// The value that a setting will have at the next start, or `None` if it is left at its
    /// default.
    #[must_use]
    pub fn flag(&self, key: &str) -> Option<&str> {
        let mut flags = self.flags.iter().rev().filter_map(|flag| flag.split_once('='));
        flags.find(|(name, _)| *name == key).map(|(_, value)| value)
    }

    /// Arms failpoints for the next start only: `name=action;name=action`.
    pub fn arm(&mut self, failpoints: &str) {
        self.failpoints = Some(failpoints.to_owned());
    }

    /// From the next start on, starts the process through this command, which must replace itself
    /// with its arguments, as `nsenter` does.
    pub fn add_prefix(&mut self, command: &[String]) {
        self.prefix.extend_from_slice(command);
    }

    /// Limits the number of open files and connections of the process, from the next start on.
    pub fn limit_files(&mut self, files: u32) {
        self.add_prefix(&["prlimit".to_owned(), format!("--nofile={files}:{files}")]);
    }

    /// Uses another executable from the next start on.
    pub fn set_binary(&mut self, binary: PathBuf) {
        self.binary = Some(binary);
    }

    /// The process id, while it runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    /// From the next start on, sends the process's log output to a pipe that has no reader, so
    /// `log` stays empty.
    pub fn ignore_log(&mut self) {
        self.is_unread = true;
    }

    /// Starts the process; its output is appended to `log` in its directory.
    ///
    /// # Errors
    /// If the process is already running or cannot be started.
    pub fn start(&mut self) -> Result<()> {
        std::fs::create_dir_all(&self.dir)?;
        self.start_on(&self.dir.join("data"), &self.dir.join("log"))
    }

    /// Starts the process with a data directory and a log that need not be in its directory.
    ///
    /// # Errors
    /// If the process is already running or cannot be started.
    pub fn start_on(&mut self, data: &Path, log: &Path) -> Result<()> {
        if self.child.is_some() {
            bail!("node {} is already running", self.id);
        }
        let log = File::options().create(true).append(true).open(log)?;

        let mut words = Vec::from_iter(self.prefix.iter().map(OsString::from));
        words.push(self.binary.clone().map_or_else(quipu_binary, Ok)?.into());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).arg("serve");
        command.args(["--set", &format!("node.data-dir={}", data.display())]);
        for flag in &self.flags {
            command.args(["--set", flag]);
        }

        // The user's own `QUIPU_` variables must not reach the nodes.
        for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("QUIPU_")) {
            command.env_remove(name);
        }
        let failpoints = self.failpoints.take().or_else(|| failpoints_of(self.id));
        command.envs(self.variables.iter().map(|(name, value)| (name, value)));
        command.envs(failpoints.map(|armed| (quipu_failpoint::VARIABLE, armed)));

        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        if self.is_unread {
            let (_, unread) = std::io::pipe()?;
            command.stderr(unread);
        }
        self.child = Some(command.spawn().context("start quipu serve")?);
        Ok(())
    }

    /// Kills the process (SIGKILL) and waits for it.
    ///
    /// # Errors
    /// If the process is not running.
    pub fn kill(&mut self) -> Result<()> {
        let mut child =
            self.child.take().ok_or_else(|| anyhow!("node {} is not running", self.id))?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// Sends SIGTERM to the process and waits for it to exit.
    ///
    /// # Errors
    /// If the process is not running, or does not exit within `wait`, in which case it is killed.
    pub async fn terminate(&mut self, wait: Duration) -> Result<ExitStatus> {
        self.signal(Signal::TERM)?;
        let ended = self.wait_exit(wait).await;
        if ended.is_err() && self.child.is_some() {
            self.kill()?;
        }
        ended
    }

    /// Waits until the process exits on its own.
    ///
    /// # Errors
    /// If the process is still running after `wait`.
    pub async fn wait_exit(&mut self, wait: Duration) -> Result<ExitStatus> {
        let what = format!("node {} to exit", self.id);
        let child = Mutex::new(&mut self.child);
        until(&what, wait, || async {
            let mut child = child.lock();
            let running = child.as_mut().ok_or_else(|| anyhow!("the process is not running"))?;
            let status =
                running.try_wait()?.ok_or_else(|| anyhow!("the process is still running"))?;
            **child = None;
            Ok(status)
        })
        .await
    }

    /// Pauses the process (SIGSTOP).
    ///
    /// # Errors
    /// If the process is not running.
    pub fn pause(&self) -> Result<()> {
        self.signal(Signal::STOP)
    }

    /// Resumes a paused process (SIGCONT).
    ///
    /// # Errors
    /// If the process is not running.
    pub fn resume(&self) -> Result<()> {
        self.signal(Signal::CONT)
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        let pid = self.pid().ok_or_else(|| anyhow!("node {} is not running", self.id))?;
        signal::send(pid, signal).with_context(|| format!("signal node {}", self.id))
    }

    /// The output of the process so far.
    #[must_use]
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.dir.join("log")).unwrap_or_default()
    }

    /// Whether the process has exited on its own since it was started.
    pub fn has_died(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| !matches!(child.try_wait(), Ok(None)))
    }

    /// The exit status, if the process [has died](Self::has_died).
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.as_mut()?.try_wait().ok()?
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            // SIGKILL also terminates a paused process.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// The failpoints that the user requested for a node in `QUIPU_NODE_FAILPOINTS`. They apply to
/// every node, or, with a prefix such as `1:`, to that node only.
fn failpoints_of(node: u64) -> Option<String> {
    let spec = std::env::var("QUIPU_NODE_FAILPOINTS").ok()?;
    match spec.split_once(':') {
        Some((id, spec)) => (id == node.to_string()).then(|| spec.to_owned()),
        None => Some(spec),
    }
}

/// The path of the `quipu` binary: `QUIPU_BIN` if set, otherwise the one in the test's target
/// directory.
///
/// # Errors
/// If the binary is not found.
pub fn quipu_binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("QUIPU_BIN") {
        return Ok(path.into());
    }
    let test = std::env::current_exe()?;
    let found = test.ancestors().map(|dir| dir.join("quipu")).find(|p| p.is_file());
    found
        .context("no quipu binary next to the test binary: run `cargo xtask test`, which builds it")
}
