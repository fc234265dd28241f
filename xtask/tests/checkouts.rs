//! Runs xtask with real cargo and git on a workspace of one small package, in several checkouts
//! that share a target directory.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

const MANIFEST: &str = r#"
[package]
name = "quipu"
edition = "2024"
[features]
failpoints = []
otel = []
"#;

/// Prints the library's name, then waits for a line of input.
const TEST: &str = r#"
#[test]
fn name() {
    println!("\nlibrary {}", quipu::name());
    std::io::stdin().read_line(&mut String::new()).unwrap();
}
"#;

const LIBRARY: &str = "crates/apps/cli/src/lib.rs";
const BINARY: &str = "crates/apps/cli/src/bin/quipu.rs";
const RUN_TEST: &[&str] = &["test", "--test", "name", "--", "--nocapture"];

/// A directory with its own `.cache`, and checkouts side by side.
struct Home(TempDir);

struct Checkout {
    root: PathBuf,
    home: PathBuf,
}

impl Home {
    fn new() -> Result<Self> {
        Ok(Self(TempDir::new()?))
    }

    /// Creates a checkout without a repository, whose library returns `name`.
    fn archive(&self, name: &str) -> Result<Checkout> {
        let checkout = Checkout { root: self.0.path().join(name), home: self.0.path().to_owned() };
        let library = format!("pub fn name() -> &'static str {{ {name:?} }}");
        for (path, text) in [
            ("Cargo.toml", "[workspace]\nresolver = \"3\"\nmembers = [\"crates/apps/cli\"]"),
            (".gitignore", "Cargo.lock\n.cargo"),
            ("crates/apps/cli/Cargo.toml", MANIFEST),
            (LIBRARY, &library),
            (BINARY, "fn main() {}"),
            ("crates/apps/cli/src/bin/orders-service.rs", "fn main() {}"),
            ("crates/apps/cli/examples/dev_features.rs", "fn main() {}"),
            ("crates/apps/cli/tests/name.rs", TEST),
        ] {
            checkout.write(path, text)?;
        }
        Ok(checkout)
    }

    fn repository(&self, name: &str) -> Result<Checkout> {
        let checkout = self.archive(name)?;
        checkout.shell("git init -q -b main && git add -A && git commit -qm first")?;
        Ok(checkout)
    }
}

impl Checkout {
    fn write(&self, path: &str, text: &str) -> Result<()> {
        let path = self.root.join(path);
        fs::create_dir_all(path.parent().context("the path has a directory")?)?;
        Ok(fs::write(path, text)?)
    }

    fn target(&self) -> PathBuf {
        self.home.join("target")
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.root).stdin(Stdio::null());
        command.env("CARGO_TARGET_DIR", self.target());
        command.env("CARGO_MANIFEST_DIR", self.root.join("xtask"));
        // With these, xtask installs no packages and compiles no RocksDB.
        command.env("LIBCLANG_PATH", "unused").env("ROCKSDB_COMPILE", "1");
        for role in ["AUTHOR", "COMMITTER"] {
            command.env(format!("GIT_{role}_NAME"), "test");
            command.env(format!("GIT_{role}_EMAIL"), "test@example.org");
        }
        command
    }

    fn shell(&self, script: &str) -> Result<()> {
        let (succeeded, printed) = run(self.command("bash").args(["-c", script]))?;
        ensure!(succeeded, "{script}: {printed}");
        Ok(())
    }

    fn xtask(&self, args: &[&str]) -> Command {
        let mut command = self.command(env!("CARGO_BIN_EXE_xtask"));
        command.args(args);
        command
    }

    /// The name of the library that this checkout's test is linked with.
    fn tested_library(&self) -> Result<String> {
        let (_, printed) = run(&mut self.xtask(RUN_TEST))?;
        let name = printed.lines().find_map(|line| line.strip_prefix("library "));
        Ok(name.with_context(|| printed.clone())?.to_owned())
    }
}

/// Whether the command succeeded, and all of its output.
fn run(command: &mut Command) -> Result<(bool, String)> {
    let output = command.output()?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

#[test]
fn a_checkout_tests_its_own_code_after_a_failed_or_interrupted_build_of_another() -> Result<()> {
    let home = Home::new()?;
    let (first, second) = (home.repository("first")?, home.repository("second")?);
    assert_eq!(first.tested_library()?, "first");
    second.write(BINARY, "fn main() { does_not_compile }")?;
    assert!(!run(&mut second.xtask(RUN_TEST))?.0);
    assert_eq!(first.tested_library()?, "first");
    // The build script kills xtask, and cargo continues.
    let kill = r#"fn main() { std::process::Command::new("sh").arg("-c")
        .arg("kill -9 $(ps -o ppid= $(ps -o ppid= $PPID))").status().unwrap(); }"#;
    second.write("crates/apps/cli/build.rs", kill)?;
    assert_eq!(second.xtask(RUN_TEST).output()?.status.code(), None);
    assert_eq!(first.tested_library()?, "first");
    Ok(())
}

#[test]
fn unpacked_archives_without_a_repository_test_their_own_code() -> Result<()> {
    let home = Home::new()?;
    let (first, second) = (home.archive("first")?, home.archive("second")?);
    assert_eq!(first.tested_library()?, "first");
    assert_eq!(second.tested_library()?, "second");
    // Some people keep their home directory in git.
    first.shell("git init -q ..")?;
    assert_eq!(first.tested_library()?, "first");
    assert_eq!(second.tested_library()?, "second");
    Ok(())
}

#[test]
fn a_checkout_waits_while_another_runs_its_tests() -> Result<()> {
    let home = Home::new()?;
    let (first, second) = (home.repository("first")?, home.repository("second")?);
    let mut running = first.xtask(RUN_TEST).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
    let mut printed = BufReader::new(running.stdout.take().context("stdout")?).lines();
    assert!(printed.any(|line| line.is_ok_and(|line| line == "library first")));
    assert_eq!(first.tested_library()?, "first", "the same checkout does not wait");

    let mut waiting =
        second.xtask(RUN_TEST).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let mut said = BufReader::new(waiting.stderr.take().context("stderr")?).lines();
    let has_waited = said.any(|line| line.is_ok_and(|line| line.starts_with("waiting for a task")));
    writeln!(running.stdin.take().context("stdin")?)?;
    assert!(running.wait()?.success());
    assert!(String::from_utf8(waiting.wait_with_output()?.stdout)?.contains("library second"));
    assert!(has_waited);
    Ok(())
}

#[test]
fn changes_are_found_on_a_new_branch_after_a_move_and_with_any_name() -> Result<()> {
    let home = Home::new()?;
    let checkout = home.repository("first")?;
    let changed = || anyhow::Ok(run(&mut checkout.xtask(&["test", "--changed"]))?.1);
    assert!(changed()?.ends_with("affected packages: none\n"));
    assert!(!checkout.target().exists(), "nothing is built");
    // The workspace no longer builds, so that no suite runs.
    checkout
        .shell("git rm -q crates/apps/cli/src/bin/orders-service.rs && git commit -qm broken")?;
    for change in ["git mv crates/apps/cli/tests/name.rs name.rs", "touch crates/apps/cli/café.rs"]
    {
        checkout.shell(&format!("git switch -qC new main && {change}"))?;
        checkout.shell("git add -A && git commit -qm change")?;
        assert!(changed()?.contains("affected packages: crates/apps/cli"), "{change}");
    }
    Ok(())
}

#[test]
fn setup_replaces_its_own_earlier_setting_but_not_the_choice_of_the_user() -> Result<()> {
    let home = Home::new()?;
    let checkout = home.repository("first")?;
    let earlier = "[env]\nROCKSDB_LIB_DIR = \"/earlier\"\n";
    checkout.write(".cargo/rocksdb.toml", earlier)?;
    let library = checkout.target().join("debug-rocksdb-none");
    fs::create_dir_all(&library)?;
    fs::write(library.join("librocksdb.a"), "")?;
    let settings_after_setup = |dir| {
        let mut setup = checkout.xtask(&["setup"]);
        ensure!(run(setup.env_remove("ROCKSDB_COMPILE").env("ROCKSDB_LIB_DIR", dir))?.0);
        Ok(fs::read_to_string(checkout.root.join(".cargo/rocksdb.toml"))?)
    };
    assert_eq!(settings_after_setup("/chosen")?, earlier);
    assert!(settings_after_setup("/earlier")?.contains(&*library.to_string_lossy()));
    Ok(())
}

#[test]
fn help_succeeds_although_its_output_has_no_reader() -> Result<()> {
    let home = Home::new()?;
    let (_, unread) = std::io::pipe()?;
    assert!(home.archive("first")?.xtask(&["help"]).stderr(unread).status()?.success());
    Ok(())
}

#[test]
fn a_broken_build_stops_the_long_set_without_a_row() -> Result<()> {
    let home = Home::new()?;
    let checkout = home.repository("first")?;
    checkout.write(LIBRARY, "not Rust")?;
    let results = checkout.home.join("results.tsv");

    let mut long_set = checkout.xtask(&["long-set"]);
    let (succeeded, printed) = run(long_set.arg(&results).arg("--all"))?;

    assert!(!succeeded);
    assert_eq!(printed.matches("could not compile").count(), 1, "{printed}");
    assert!(!results.exists());
    Ok(())
}

#[test]
fn help_and_mistyped_flags_build_nothing() -> Result<()> {
    let home = Home::new()?;
    let checkout = home.repository("first")?;
    for verb in ["demo", "test", "check", "gate", "setup", "planted", "status"] {
        let (succeeded, printed) = run(&mut checkout.xtask(&[verb, "--help"]))?;
        assert!(succeeded && printed.starts_with("Usage:"), "{verb}: {printed}");
        assert!(!run(&mut checkout.xtask(&[verb, "--mistyped"]))?.0, "{verb}");
    }
    assert!(!checkout.target().exists());
    Ok(())
}

#[test]
fn a_pass_is_recorded_only_for_the_commit_that_was_tested() -> Result<()> {
    let home = Home::new()?;
    let checkout = home.repository("first")?;
    let script = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../.ci/run");
    checkout.write(".ci/run", &fs::read_to_string(script)?)?;
    checkout.shell("git add -A && git commit -qm gate")?;
    let is_recorded = |before: &str, during: &str| {
        let cargo = format!("cargo() {{ {during}; }}; export -f cargo");
        let gate = format!("HOME={} bash .ci/run", checkout.home.display());
        checkout.shell(&format!("{before}; {cargo}; {gate}"))?;
        anyhow::Ok(checkout.home.join(".cache/quipu/gate").exists())
    };
    assert!(!is_recorded("true", "git commit -q --allow-empty -m later")?);
    assert!(!is_recorded(&format!("echo >> {LIBRARY}"), "git stash -q")?);
    assert!(!is_recorded("true", "echo 'a test: it needs root' >> $QUIPU_NOT_RUN")?);
    assert!(is_recorded("true", "true")?);
    Ok(())
}

#[test]
fn a_gate_that_was_interrupted_leaves_no_clone_after_the_next_one() -> Result<()> {
    let home = Home::new()?;
    let checkout = home.repository("first")?;
    checkout.write(".ci/run", "pwd; kill -$SIGNAL $PPID")?;
    checkout.shell("git add -A && git commit -qm gate")?;
    let gate = |signal| {
        checkout.xtask(&["gate"]).env("HOME", &checkout.home).env("SIGNAL", signal).output()
    };
    let clone = PathBuf::from(String::from_utf8(gate("KILL")?.stdout)?.trim_end());
    assert!(clone.join(LIBRARY).exists());
    // Signal 0 has no effect.
    assert!(gate("0")?.status.success());
    assert!(!clone.exists());
    Ok(())
}
