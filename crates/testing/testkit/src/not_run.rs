//! Reporting what a test could not run on this machine, so that it does not count as passed.

use std::fs::File;
use std::io::Write as _;

/// Names the file that lists what the tests could not run. `cargo xtask test` sets it.
const NOT_RUN: &str = "QUIPU_NOT_RUN";

/// Reports that the calling test omits some or all of its checks, and why. `cargo xtask test` then
/// lists the test as skipped. Call it on the test's own thread, not in a spawned task.
///
/// # Panics
/// Panics if the report cannot be written, because the test would otherwise count as passed.
#[expect(clippy::print_stderr, reason = "without xtask, the output is the only report")]
pub fn not_run(why: &str) {
    // The test harness names each thread after its test.
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("unknown");
    let line = format!("{test}: {}\n", why.replace('\n', " "));
    eprint!("not run: {line}");

    let Some(path) = std::env::var_os(NOT_RUN) else { return };
    let file = File::options().create(true).append(true).open(&path);
    // One write for the whole line, so that the lines of concurrent tests do not interleave.
    if let Err(error) = file.and_then(|mut file| file.write_all(line.as_bytes())) {
        panic!("cannot append to {path:?}, which {NOT_RUN} names: {error}");
    }
}

/// Whether `program` is missing from the `PATH`. If so, the calling test is reported as
/// [`not_run()`].
#[must_use]
pub fn skips_without(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_missing = !std::env::split_paths(&path).any(|dir| dir.join(program).is_file());
    if is_missing {
        not_run(&format!("{program} is not installed"));
    }
    is_missing
}
