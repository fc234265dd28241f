//! Signals to processes that a test started.

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

/// Pauses a process (SIGSTOP).
///
/// # Errors
/// Fails if there is no such process.
pub fn pause(process: u32) -> Result<()> {
    send(process, Signal::STOP)
}

/// Resumes a paused process (SIGCONT).
///
/// # Errors
/// Fails if there is no such process.
pub fn resume(process: u32) -> Result<()> {
    send(process, Signal::CONT)
}

/// Sends SIGTERM to a process.
///
/// # Errors
/// Fails if there is no such process.
pub fn terminate(process: u32) -> Result<()> {
    send(process, Signal::TERM)
}

pub(crate) fn send(process: u32, signal: Signal) -> Result<()> {
    let pid = Pid::from_raw(i32::try_from(process)?).context("the pid is not positive")?;
    kill_process(pid, signal).with_context(|| format!("signal process {process}"))
}
