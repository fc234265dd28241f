//! `--clean` removes the leftovers of dead runs and leaves active runs untouched.

use std::io::{Read, Write};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use quipu_jepsen::cluster::Lab;
use quipu_testkit::not_run;

/// A namespace whose owner cannot exist, because the highest possible pid is 2^22.
const LEFT: &str = "quipu-chaos-4194305-1";

fn ip(args: &[&str]) -> Result<String> {
    let done = Command::new("ip").args(args).output().context("ip")?;
    ensure!(done.status.success(), "ip {args:?}: {}", String::from_utf8_lossy(&done.stderr));
    Ok(String::from_utf8(done.stdout)?)
}

fn clean(lab: &Lab) -> Result<()> {
    ip(&["netns", "add", LEFT])?;
    let mut left = Command::new("ip");
    left.args(["netns", "exec", LEFT, "cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut left = left.spawn()?;
    let echoed = left.stdin.as_mut().context("stdin is not piped")?.write_all(b"x");
    echoed.and_then(|()| left.stdout.as_mut().expect("stdout is piped").read_exact(&mut [0]))?;
    let done = Command::new(env!("CARGO_BIN_EXE_quipu-chaos")).arg("--clean").output()?;
    ensure!(done.status.success(), "{done:?}");
    let told = String::from_utf8(done.stderr)?;
    ensure!(told.contains(LEFT) && !told.contains(lab.prefix()), "{told}");
    ensure!(!left.wait()?.success(), "the process in the namespace was not killed");
    let spaces = ip(&["netns", "list"])?;
    ensure!(!spaces.contains(LEFT) && spaces.contains(&format!("{}-1", lab.prefix())), "{spaces}");
    Ok(())
}

#[test]
#[ignore = "long: it tests the suite, not the product"]
fn leftovers_of_a_dead_run_are_removed_and_an_active_run_is_spared() -> Result<()> {
    if let Some(why) = Lab::unavailable_reason() {
        not_run(why);
        return Ok(());
    }
    let _turn = crate::lock_cluster();
    let lab = Lab::create(1)?;
    let cleaned = clean(&lab);
    lab.remove();
    cleaned
}
