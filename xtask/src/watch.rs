//! Runs a program, passes on its output line by line, and stops it when its time is up.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::run;

/// How often a silent program is checked.
const POLL: Duration = Duration::from_secs(1);
/// The time that an interrupted program has to stop the nodes that it started.
const GRACE: Duration = Duration::from_secs(60);

/// When a program is stopped.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Limit {
    /// After it has printed nothing for this long.
    Silence(Duration),
    /// At this time.
    Deadline(Instant),
}

/// Runs the command, and calls `on_line` for each line of its standard output and error. Returns
/// `None` if the program had to be stopped.
pub(crate) fn watch(
    mut command: Command,
    limit: Limit,
    mut on_line: impl FnMut(&str) -> Result<()>,
) -> Result<Option<ExitStatus>> {
    let (reader, writer) = std::io::pipe()?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    let mut program =
        command.spawn().with_context(|| format!("start {}", command.get_program().display()))?;
    // The command has copies of the pipe's write end, which would keep the pipe open.
    drop(command);

    // The thread is not joined, because a process that the program started may keep the pipe open.
    let (sender, lines) = mpsc::sync_channel(1);
    thread::spawn(move || BufReader::new(reader).split(b'\n').try_for_each(|it| sender.send(it)));

    let mut last_line = run::now();
    loop {
        match lines.recv_timeout(POLL) {
            Ok(line) => {
                on_line(&String::from_utf8_lossy(&line?))?;
                last_line = run::now();
            }
            Err(RecvTimeoutError::Disconnected) => return Ok(Some(program.wait()?)),
            Err(RecvTimeoutError::Timeout) => {
                if let Some(status) = program.try_wait()? {
                    return Ok(Some(status));
                }
            }
        }

        let deadline = match limit {
            Limit::Silence(longest) => last_line + longest,
            Limit::Deadline(deadline) => deadline,
        };
        if run::now() >= deadline {
            // Keep reading, so that the program is not blocked while it cleans up.
            thread::spawn(move || lines.iter().count());
            stop(&mut program)?;
            return Ok(None);
        }
    }
}

/// Interrupts a program and all processes below it, as Ctrl-C does. Kills those that remain.
#[expect(clippy::disallowed_methods, reason = "a child process cannot be awaited with a timeout")]
fn stop(program: &mut Child) -> Result<()> {
    let family = with_descendants(program.id())?;
    signal(if ignores_interrupts() { "TERM" } else { "INT" }, &family)?;

    let interrupted = run::now();
    while program.try_wait()?.is_none() && interrupted.elapsed() < GRACE {
        thread::sleep(POLL);
    }

    signal("KILL", &family)?;
    program.wait()?;
    Ok(())
}

/// A program that was started in the background ignores interrupts, and so do those that it starts.
fn ignores_interrupts() -> bool {
    const SIGINT_BIT: u64 = 1 << 1;
    let mask = status_field("self", "SigIgn:").and_then(|it| u64::from_str_radix(&it, 16).ok());
    mask.is_some_and(|mask| mask & SIGINT_BIT != 0)
}

/// A value from the kernel's description of a process, unless the process has exited.
fn status_field(process: &str, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{process}/status")).ok()?;
    Some(status.lines().find_map(|line| line.strip_prefix(name))?.trim().to_owned())
}

fn signal(name: &str, pids: &[u32]) -> Result<()> {
    let mut kill = Command::new("sh");
    kill.args(["-c", r#"kill -s "$0" "$@""#, name]).args(pids.iter().map(u32::to_string));
    // It fails for processes that have exited already.
    kill.stderr(Stdio::null()).status().context("start sh")?;
    Ok(())
}

fn with_descendants(pid: u32) -> Result<Vec<u32>> {
    let parent_of = |process: u32| status_field(&process.to_string(), "PPid:")?.parse().ok();

    let mut family = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Ok(process) = entry?.file_name().to_string_lossy().parse() else { continue };
        let mut ancestors = std::iter::successors(Some(process), |it| parent_of(*it));
        if ancestors.any(|ancestor| ancestor == pid) {
            family.push(process);
        }
    }
    Ok(family)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watch_script(script: &str, limit: Limit) -> (Option<ExitStatus>, Vec<String>) {
        let mut shell = Command::new("sh");
        shell.args(["-c", script]);
        let mut lines = Vec::new();
        let status = watch(shell, limit, |line| {
            lines.push(line.to_owned());
            Ok(())
        });
        (status.expect("the shell starts"), lines)
    }

    #[test]
    fn a_silent_program_is_stopped_with_the_processes_that_it_started() {
        let silence = Limit::Silence(Duration::from_secs(2));
        let (status, lines) = watch_script("sleep 600 & echo $!; wait", silence);
        assert_eq!(status, None);

        // A process that has exited has no executable, even before it is reaped.
        let executable = format!("/proc/{}/exe", lines[0]);
        let wait = format!("while [ -e {executable} ]; do sleep 0.1; done");
        let (status, _) = watch_script(&wait, Limit::Silence(Duration::from_secs(30)));
        assert!(status.is_some(), "the process that the program started still runs");
    }

    #[test]
    fn a_program_that_keeps_printing_is_stopped_at_its_deadline() {
        let deadline = Limit::Deadline(run::now() + Duration::from_secs(1));
        let (status, _) = watch_script("while true; do echo busy; sleep 0.1; done", deadline);
        assert_eq!(status, None);
    }
}
