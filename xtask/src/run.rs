//! Starts cargo with the project's target directory, outside the clone.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Instant;

use anyhow::{Context, Result, ensure};

use crate::{clones, rocksdb};

/// The cargo subcommands that compile.
const COMPILING: &[&str] = &["build", "clippy", "doc", "fuzz", "run", "test"];

/// The root of the checkout. It is read from cargo's environment at run time, because clones that
/// share a target directory also share this program.
pub(crate) fn root() -> PathBuf {
    let xtask =
        std::env::var_os("CARGO_MANIFEST_DIR").map_or_else(|| "xtask".into(), PathBuf::from);
    xtask.parent().map_or_else(PathBuf::new, Path::to_path_buf)
}

/// The target directory. It is shared between clones, because RocksDB takes minutes to compile.
pub(crate) fn target_dir() -> PathBuf {
    std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| cache_dir().join("target"), PathBuf::from)
}

/// The absolute path of a file or directory in the target directory.
pub(crate) fn in_target_dir(name: &str) -> PathBuf {
    root().join(target_dir()).join(name)
}

/// Creates a directory in the target directory, or empties it.
pub(crate) fn empty_dir(name: &str) -> Result<PathBuf> {
    let dir = in_target_dir(name);
    remove_dir(&dir)?;
    std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir)
}

/// Removes a directory and its contents, if it exists.
pub(crate) fn remove_dir(dir: &Path) -> Result<()> {
    if dir.exists() {
        std::fs::remove_dir_all(dir).with_context(|| format!("remove {}", dir.display()))?;
    }
    Ok(())
}

/// The directory for everything that the clones of one user share.
pub(crate) fn cache_dir() -> PathBuf {
    let home = std::env::var_os("HOME").map_or_else(|| PathBuf::from("/tmp"), PathBuf::from);
    home.join(".cache/quipu")
}

/// Runs cargo and fails if it exits with an error.
pub(crate) fn cargo(args: &[&str]) -> Result<()> {
    cargo_with(args, &[])
}

/// Runs cargo with additional environment variables.
pub(crate) fn cargo_with(args: &[&str], environment: &[(&str, &str)]) -> Result<()> {
    say(&format!("cargo {}", args.join(" ")));
    building(args, || {
        let mut command = cargo_command(args);
        let status = command.envs(environment.iter().copied()).status().context("start cargo")?;
        ensure!(status.success(), "cargo {} failed: {status}", args.join(" "));
        Ok(())
    })
}

/// Runs a step that may compile, and keeps change detection correct for clones that share the
/// target directory.
pub(crate) fn building<T>(args: &[&str], run: impl FnOnce() -> Result<T>) -> Result<T> {
    let compiles = args.first().is_some_and(|verb| COMPILING.contains(verb));
    if !compiles {
        return run();
    }
    clones::before_build()?;
    let result = run();
    // A build that failed has compiled some crates too.
    clones::after_build()?;
    result
}

/// Runs cargo and returns its standard output.
pub(crate) fn cargo_output(args: &[&str]) -> Result<Vec<u8>> {
    building(args, || {
        let output =
            cargo_command(args).stderr(Stdio::inherit()).output().context("start cargo")?;
        ensure!(output.status.success(), "cargo {} failed: {}", args.join(" "), output.status);
        Ok(output.stdout)
    })
}

/// Runs a program and returns its output without the trailing newline. Fails if it exits with an
/// error.
pub(crate) fn output(program: &str, args: &[&str]) -> Result<String> {
    let output =
        command(program).args(args).output().with_context(|| format!("start {program}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    let (line, status) = (args.join(" "), output.status);
    ensure!(status.success(), "{program} {line} failed: {status}\n{}", errors.trim_end());
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

/// Like [`output`], with this text as the program's standard input.
pub(crate) fn output_for(program: &str, args: &[&str], input: String) -> Result<String> {
    let mut command = command(program);
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().with_context(|| format!("start {program}"))?;

    let mut stdin = child.stdin.take().expect("the standard input is a pipe");
    let writer = thread::spawn(move || stdin.write_all(input.as_bytes()));
    let output = child.wait_with_output()?;
    ensure!(output.status.success(), "{program} {} failed: {}", args.join(" "), output.status);
    writer.join().expect("the writer thread does not panic")?;
    Ok(String::from_utf8(output.stdout)?.trim_end().to_owned())
}

/// Runs a git command that lists paths, and returns the paths without git's quoting.
pub(crate) fn git_paths(args: &[&str]) -> Result<Vec<String>> {
    let list = output("git", &[args, &["-z"]].concat())?;
    Ok(list.split_terminator('\0').map(str::to_owned).collect())
}

/// The paths of all files of the checkout that git does not ignore.
pub(crate) fn files() -> Result<Vec<String>> {
    let list = ["ls-files", "--cached", "--others", "--exclude-standard"];
    let mut paths = if root().join(".git").exists() {
        git_paths(&list)?
    } else {
        // An unpacked archive has no repository. Git applies `.gitignore` with an empty one too.
        let empty = format!("--git-dir={}", target_dir().join("empty.git").display());
        std::fs::create_dir_all(root().join(target_dir()))?;
        output("git", &[&empty, "init", "--quiet", "--bare"])?;
        git_paths(&[&[&empty, "--work-tree=."], &list[..]].concat())?
    };
    // Git also lists links, and files whose deletion has not been committed.
    paths.retain(|path| std::fs::symlink_metadata(root().join(path)).is_ok_and(|it| it.is_file()));
    Ok(paths)
}

/// Opens or creates a file to lock. The system releases the lock when the file is closed.
pub(crate) fn lock_file(path: &Path) -> Result<File> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    let opened = File::options().create(true).append(true).read(true).open(path);
    opened.with_context(|| format!("open {}", path.display()))
}

/// Locks a file exclusively. If another process holds the lock, says so and waits.
pub(crate) fn lock(path: &Path, holder: &str) -> Result<File> {
    let lock = lock_file(path)?;
    if lock.try_lock().is_err() {
        say(&format!("waiting for {holder}"));
        lock.lock()?;
    }
    Ok(lock)
}

/// Cargo with these arguments.
pub(crate) fn cargo_command(args: &[&str]) -> Command {
    // Tests with deadlines may be running at the same time, and get the processors first.
    let only_compiles = args.first().is_some_and(|verb| ["build", "clippy", "doc"].contains(verb));
    let mut command = command("nice");
    command.args(["-n", if only_compiles { "19" } else { "0" }, "cargo"]).args(args);

    let is_release =
        args.iter().any(|word| ["-r", "--release", "--profile=release"].contains(word))
            || args.windows(2).any(|pair| pair == ["--profile", "release"]);
    if is_release {
        command.envs(rocksdb::RELEASE.environment());
    } else {
        // jemalloc's makefile ignores the profile, and would use `-O3 -g3`.
        command.env("EXTRA_CFLAGS", "-O1 -g0");
        // Random numbers come only from the kernel. Measuring the processor's jitter as a second
        // source is slow, and the tests start thousands of processes.
        command.env("AWS_LC_SYS_NO_JITTER_ENTROPY", "1");
    }
    command
}

/// A command in the checkout, with the shared target directory.
pub(crate) fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    command.current_dir(root()).env("CARGO_TARGET_DIR", target_dir());
    command.envs(rocksdb::DEBUG.environment());
    command
}

/// Applies `work` to the items on this number of threads. A thread that is free takes the next item.
/// The results are in the order of the items.
pub(crate) fn in_parallel<T: Sync, R: Send + Sync>(
    items: &[T],
    threads: usize,
    work: impl Fn(&T) -> R + Sync,
) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let slots: Vec<(&T, OnceLock<R>)> = items.iter().map(|item| (item, OnceLock::new())).collect();
    let drain = || {
        while let Some((item, result)) = slots.get(next.fetch_add(1, Ordering::Relaxed)) {
            result.get_or_init(|| work(item));
        }
    };
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(drain);
        }
    });
    slots.into_iter().map(|(_, result)| result.into_inner().expect("every item has run")).collect()
}

/// The time of the monotonic clock.
#[expect(clippy::disallowed_methods, reason = "xtask times real programs, and is never simulated")]
pub(crate) fn now() -> Instant {
    Instant::now()
}

/// Prints a progress line for the user. The task continues if its output has no reader any more.
#[cfg_attr(test, expect(clippy::print_stderr, reason = "the test harness captures it"))]
pub(crate) fn say(line: &str) {
    #[cfg(not(test))]
    let _ = writeln!(std::io::stderr(), "{line}");

    // The test harness captures only what the macros print.
    #[cfg(test)]
    eprintln!("{line}");
}
