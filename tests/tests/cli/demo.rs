//! The program behind `cargo xtask demo`: it reports what it does, and leaves nothing behind.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context, Result};
use quipu_testkit::signal;
use tempfile::TempDir;

/// The demonstration, with its temporary files in `dir`.
fn demo(dir: &TempDir) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quipu-demo"));
    command.env("TMPDIR", dir.path());
    command
}

#[test]
#[ignore = "long: publishes more than 100,000 records"]
fn the_demo_reports_the_kill_the_verdict_and_the_saga_without_a_terminal() -> Result<()> {
    let dir = TempDir::new()?;
    let output = demo(&dir).output()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let printed = String::from_utf8(output.stdout)?;
    for wanted in ["kill -9 of node", "starts again", "missing        0", "passed: "] {
        assert!(printed.contains(wanted), "{wanted:?} is not in {printed}");
    }
    let mut saga = printed.lines().skip_while(|line| !line.starts_with("starting a saga"));
    for wanted in ["failed   ship", "refund_card", "kill -9", "release_stock", "is COMPENSATED"] {
        assert!(saga.any(|line| line.contains(wanted)), "{wanted:?} is not next in {printed}");
    }
    assert_eq!(dir.path().read_dir()?.count(), 0);
    Ok(())
}

#[test]
#[ignore = "long: tests the demonstration, not the product"]
fn a_demo_that_is_stopped_deletes_the_data_of_its_nodes() -> Result<()> {
    let dir = TempDir::new()?;
    let mut running = demo(&dir).stdout(Stdio::piped()).spawn()?;
    let mut printed = BufReader::new(running.stdout.take().context("stdout")?).lines();
    assert!(printed.any(|line| line.is_ok_and(|line| line.starts_with("publishing"))));
    assert_eq!(dir.path().read_dir()?.count(), 1);
    signal::terminate(running.id())?;
    assert!(!running.wait()?.success());
    assert_eq!(dir.path().read_dir()?.count(), 0);
    Ok(())
}
