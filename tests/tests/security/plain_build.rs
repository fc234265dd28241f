//! Failpoints cannot be armed in a `quipu` binary that is built without the feature `failpoints`,
//! even if cargo builds other packages together with it.

use std::process::Command;

use anyhow::{Result, ensure};
use quipu_testkit::package_dir;

/// What a command prints when it runs in the root of the workspace.
fn printed(command: &mut Command) -> Result<String> {
    let output = command.current_dir(package_dir().join("..")).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

/// Our packages that have the feature `failpoints` in `cargo build` with these flags.
fn with_failpoints(flags: &[&str]) -> Result<Vec<String>> {
    let mut tree = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    tree.args(["tree", "--locked", "--edges=normal", "--prefix=none", "--format={p} {f}"]);
    let lines = printed(tree.args(flags))?;
    let has_feature = |line: &&str| line.split([' ', ',']).any(|word| word == "failpoints");
    let packages = lines.lines().filter(has_feature).filter_map(|line| line.split(' ').next());
    let mut ours: Vec<_> =
        packages.filter(|it| it.starts_with("quipu")).map(str::to_owned).collect();
    ours.sort();
    ours.dedup();
    Ok(ours)
}

#[test]
fn a_plain_build_contains_no_failpoints() -> Result<()> {
    assert_eq!(with_failpoints(&[])?, [""; 0]);
    Ok(())
}

#[test]
fn a_build_of_the_whole_workspace_cannot_arm_failpoints() -> Result<()> {
    // The simulator enables `failpoints` in `quipu-failpoint` for the whole build. Other crates
    // must therefore not use its `IS_BUILT_IN` to decide whether failpoints can be armed.
    assert_eq!(with_failpoints(&["--workspace"])?, ["quipu-failpoint"]);
    let search = ["-rlw", "--include=*.rs", "IS_BUILT_IN", "crates"];
    let files = printed(Command::new("grep").args(search))?;
    ensure!(files.lines().all(|file| file.starts_with("crates/base/failpoint/")), "{files}");
    Ok(())
}
