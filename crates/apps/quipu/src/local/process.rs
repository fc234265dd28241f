//! The processes of a local cluster. Only processes that this command started are ever signalled: a
//! pid is used only if its command line contains the node's own configuration file.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, bail};
use rustix::process::{Pid, Signal, kill_process};

use super::layout::Node;

/// The time between two polls of a process or a cluster.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Starts a node in its own process group, so that it outlives this command.
pub(super) fn start(node: &Node) -> anyhow::Result<()> {
    if let Some(pid) = find(node) {
        bail!("is already running as process {pid}");
    }
    if node.is_removed() {
        bail!("was removed from the cluster: add a new node with `quipu local add`");
    }

    let log = File::options().create(true).append(true).open(node.log())?;
    let mut command = Command::new(std::env::current_exe()?);
    command.arg("serve").arg("--config").arg(node.config()).process_group(0);
    // The file is empty until the node is ready.
    File::create(node.kafka_file())?;
    command.arg("--address-dir").arg(&node.dir);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);

    let mut child = command.spawn().context("start the process")?;
    std::fs::write(node.pid_file(), child.id().to_string())?;
    // A new process briefly has no command line. Wait until it has one, so that the process is not
    // mistaken for one that has exited.
    while find(node).is_none() && child.try_wait()?.is_none() {
        poll_pause();
    }
    Ok(())
}

/// The node's process id, if it is running.
pub(super) fn find(node: &Node) -> Option<u32> {
    let pid: u32 = std::fs::read_to_string(node.pid_file()).ok()?.trim().parse().ok()?;
    let command_line = std::fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let config = node.config();
    let is_ours = command_line
        .split(|byte| *byte == 0)
        .any(|argument| argument == config.as_os_str().as_encoded_bytes());
    if is_ours { Some(pid) } else { None }
}

/// Whether the node has a process that is not paused.
pub(super) fn is_running(node: &Node) -> bool {
    find(node).is_some_and(|pid| !is_paused(pid))
}

/// Whether a signal has stopped the process. A process that has exited has no status file.
pub(super) fn is_paused(pid: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("State:\tT"))
}

/// Kills the node immediately. Returns once its memory is freed and its files are closed, so that
/// it can be started again.
pub(super) fn kill(node: &Node) -> anyhow::Result<()> {
    let pid = find(node);
    signal(node, Signal::KILL)?;
    wait_released(pid);
    Ok(())
}

/// Waits until a process that is exiting has closed its files.
pub(super) fn wait_released(pid: Option<u32>) {
    while pid.is_some_and(holds_files) {
        poll_pause();
    }
}

/// Whether any thread of the process is still alive. The main thread may have exited while another
/// one, which is waiting for the disk, still holds files and ports.
fn holds_files(pid: u32) -> bool {
    // A listing of the threads would not do: it ends early if one of them exits meanwhile.
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name));
    // A thread that has exited is a zombie (Z) or dead (X).
    let is_main_alive = field("State:\t").is_some_and(|state| !state.starts_with(['Z', 'X']));
    let threads = field("Threads:\t").and_then(|count| count.parse::<u32>().ok());
    is_main_alive || threads.is_some_and(|count| count > 1)
}

/// Sends SIGTERM to the node. SIGCONT, which resumes a paused node, is sent first: if it were sent
/// after SIGTERM, the process might already have exited and the signal would fail.
pub(super) fn terminate(node: &Node) -> anyhow::Result<()> {
    signal(node, Signal::CONT)?;
    signal(node, Signal::TERM)
}

/// Pauses the node (SIGSTOP).
pub(super) fn pause(node: &Node) -> anyhow::Result<()> {
    signal(node, Signal::STOP)
}

/// Resumes the node (SIGCONT).
pub(super) fn resume(node: &Node) -> anyhow::Result<()> {
    signal(node, Signal::CONT)
}

fn signal(node: &Node, signal: Signal) -> anyhow::Result<()> {
    let Some(pid) = find(node) else { bail!("is not running") };
    let pid = Pid::from_raw(i32::try_from(pid)?).context("a pid is positive")?;
    kill_process(pid, signal).context("send the signal")
}

/// Sleeps between two polls of a process or a cluster.
#[expect(clippy::disallowed_methods, reason = "a pause between two polls of other processes")]
pub(super) fn poll_pause() {
    std::thread::sleep(POLL_INTERVAL);
}
