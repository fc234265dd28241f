//! `cargo xtask fuzz`: runs the targets of `quipu-fuzz` under libFuzzer.

use std::fs::{self, File};
use std::num::NonZeroU32;
use std::path::Path;
use std::thread;

use anyhow::{Context, Result, ensure};

use crate::{inputs, packages, run};

const PACKAGE: &str = "crates/testing/fuzz";

/// Sanitizers need a nightly compiler, and Quipu has almost no unsafe code for them to check.
const BUILD: &[&str] = &[
    "fuzz",
    "build",
    "--dev",
    "--sanitizer=none",
    "--no-cfg-fuzzing",
    "--features=libfuzzer",
    "--fuzz-dir",
    PACKAGE,
];

/// An input that takes longer than 20 s, or more than 2 GiB of memory, counts as a failure.
const LIMITS: &[&str] = &["-timeout=20", "-rss_limit_mb=2048", "-max_len=65536"];

/// Runs the named targets, or all of them, each for the same time.
pub(crate) fn fuzz(arguments: &[&str]) -> Result<()> {
    let (seconds, names) = match arguments {
        ["--seconds", seconds, names @ ..] => {
            // libFuzzer takes 0 to mean no limit.
            let seconds = seconds.parse::<NonZeroU32>();
            (seconds.context("--seconds must be a whole number of at least 1")?.get(), names)
        }
        names => (120, names),
    };
    let corpus = run::root().join(PACKAGE).join("corpus");
    let mut targets = Vec::new();
    for entry in fs::read_dir(&corpus)? {
        targets.push(entry?.file_name().to_string_lossy().into_owned());
    }
    targets.sort();
    for name in names {
        let is_known = targets.iter().any(|target| target == name);
        ensure!(is_known, "{name} is not one of the targets: {}", targets.join(", "));
    }
    targets.retain(|target| names.is_empty() || names.contains(&target.as_str()));

    build()?;
    let seed = inputs::seed()?;
    let host = run::output("rustc", &["--print", "host-tuple"])?;
    let program = run::target_dir().join(host).join("debug/quipu-fuzz");
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let search = |target: &String| search(&program, &corpus, target, seconds, seed);
    let clean =
        run::in_parallel(&targets, threads, search).into_iter().collect::<Result<Vec<_>>>()?;
    let failed = clean.iter().filter(|is_clean| !**is_clean).count();
    ensure!(failed == 0, "{failed} target(s) failed: fix each, and add its input to the corpus");
    Ok(())
}

/// Compiles the targets with the instrumentation that libFuzzer needs.
pub(crate) fn build() -> Result<()> {
    packages::install()?;
    if run::output("cargo", &["fuzz", "--version"]).is_err() {
        run::cargo(&["install", "--locked", "--debug", "cargo-fuzz@0.13.2"])?;
    }
    run::cargo(BUILD)
}

/// Fuzzes one target, and returns whether no input violated an invariant. Inputs that reach new code
/// stay in the target directory, and the next run continues from them.
fn search(program: &Path, corpus: &Path, target: &str, seconds: u32, seed: u64) -> Result<bool> {
    let dir = run::in_target_dir("fuzz").join(target);
    fs::create_dir_all(dir.join("inputs"))?;
    let log = dir.join("log");
    let status = run::command(&program.to_string_lossy())
        .env("QUIPU_FUZZ_TARGET", target)
        .args(LIMITS)
        .arg(format!("-max_total_time={seconds}"))
        .arg(format!("-seed={seed}"))
        .arg(format!("-artifact_prefix={}/found-", dir.display()))
        .args([dir.join("inputs"), corpus.join(target)])
        .stderr(File::create(&log)?)
        .status()
        .context("start libFuzzer")?;
    let printed = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
    run::say(&match printed.lines().rfind(|line| line.contains("DONE")) {
        Some(totals) if status.success() => format!("ok    {target}: {totals}"),
        _ => format!("FAIL  {target}: see {}", log.display()),
    });
    Ok(status.success())
}
