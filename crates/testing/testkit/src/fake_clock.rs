//! A fake wall clock for a single process, implemented as a preloaded library. The monotonic clock
//! is not affected.
//!
//! libfaketime is not used because it allocates when the time is read, and allocators read the time
//! while they initialize.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

/// Source of the library. It adds an offset in seconds, which it rereads from a file every second.
const SOURCE: &str = r#"
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static long ahead, read_at = -1;
static long look(void) {
    char text[32] = {0};
    const char *path = getenv("FAKE_CLOCK_FILE");
    int file = path ? open(path, O_RDONLY | O_CLOEXEC) : -1;
    if (file < 0) return ahead;
    long found = read(file, text, sizeof text - 1) > 0 ? atol(text) : ahead;
    close(file);
    return found;
}
int clock_gettime(clockid_t id, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, id, now);
    if (failed || id != CLOCK_REALTIME) return failed;
    struct timespec steady;
    syscall(SYS_clock_gettime, CLOCK_MONOTONIC, &steady);
    if (steady.tv_sec != read_at) {
        read_at = steady.tv_sec;
        ahead = look();
    }
    now->tv_sec += ahead;
    return 0;
}
"#;
const LIBRARY: &str = "fake-clock.so";
/// Maximum difference from the configured time at which a clock still counts as set. The offset is
/// reread only once per second.
const TOLERANCE_SECONDS: i64 = 5;

/// The wall clock of one node.
#[derive(Debug)]
pub struct FakeClock {
    /// The file that holds the offset. The process rereads it every second.
    file: PathBuf,
    library: PathBuf,
}

impl FakeClock {
    /// Returns the reason why fake clocks are unavailable on this machine, if any.
    #[must_use]
    pub fn unavailable_reason() -> Option<String> {
        let found = Command::new("cc").arg("--version").output();
        found.err().map(|error| format!("no C compiler: {error}"))
    }

    /// Creates a clock with an offset of zero.
    ///
    /// # Errors
    /// If the library cannot be built or the offset file cannot be written.
    pub fn create(file: PathBuf) -> Result<Self> {
        let library = build(file.parent().context("the clock file has no parent directory")?)?;
        let clock = Self { file, library };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the offset in seconds. Zero restores the correct time.
    ///
    /// # Errors
    /// If the offset file cannot be written.
    pub fn set(&self, seconds: i64) -> Result<()> {
        // Replace the file atomically, because a process may read it at any time.
        let whole = self.file.with_extension("new");
        std::fs::write(&whole, format!("{seconds:+}\n"))?;
        std::fs::rename(whole, &self.file).context("replace the clock's offset file")
    }

    /// Returns the current offset in seconds.
    ///
    /// # Errors
    /// If the offset file cannot be read.
    pub fn offset(&self) -> Result<i64> {
        Ok(std::fs::read_to_string(&self.file)?.trim().parse()?)
    }

    /// The environment variables that make a process use this clock.
    #[must_use]
    pub fn variables(&self) -> [(&'static str, &Path); 2] {
        [("LD_PRELOAD", &self.library), ("FAKE_CLOCK_FILE", &self.file)]
    }

    /// Whether a process uses this clock and the clock is off by `seconds`.
    ///
    /// # Errors
    /// If the process does not exist or the clock cannot be read.
    pub fn is_wrong_for(&self, pid: u32, seconds: i64) -> Result<bool> {
        let maps = std::fs::read_to_string(format!("/proc/{pid}/maps"))?;
        if !maps.contains(LIBRARY) {
            return Ok(false);
        }
        let mut date = Command::new("date");
        date.arg("+%s").envs(self.variables());
        let told = date.output().context("run `date` with the fake clock")?;
        ensure!(told.status.success(), "date exited with {}", told.status);
        let told: i64 = String::from_utf8(told.stdout)?.trim().parse()?;
        let right = quipu_runtime::Clock::system().wall_ms() / 1000;
        Ok((told - right - seconds).abs() <= TOLERANCE_SECONDS)
    }
}

fn build(dir: &Path) -> Result<PathBuf> {
    let (source, library) = (dir.join("fake-clock.c"), dir.join(LIBRARY));
    std::fs::write(&source, SOURCE)?;
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-fPIC", "-O1", "-o"]).args([&library, &source]);
    let built = compiler.output().context("start the C compiler")?;
    ensure!(
        built.status.success(),
        "cannot build the fake clock library: {}",
        String::from_utf8_lossy(&built.stderr)
    );
    Ok(library)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a process that uses the clock and runs until its input ends.
    fn process_with_clock(clock: &FakeClock) -> Result<std::process::Child> {
        let mut command = Command::new("cat");
        command.envs(clock.variables());
        let piped = std::process::Stdio::piped;
        let mut child = command.stdin(piped()).stdout(piped()).spawn()?;
        let (input, output) = (child.stdin.as_mut(), child.stdout.as_mut());
        std::io::Write::write_all(input.context("a pipe")?, b"x")?;
        // Once the process echoes its input, the library has been loaded.
        std::io::Read::read_exact(output.context("a pipe")?, &mut [0])?;
        Ok(child)
    }

    #[test]
    fn a_fake_clock_affects_only_its_process_and_can_be_reset() -> Result<()> {
        let dir = tempfile::tempdir()?;
        let clock = FakeClock::create(dir.path().join("clock"))?;
        let mut child = process_with_clock(&clock)?;
        for seconds in [0, 86_400, -31_536_000, 0] {
            clock.set(seconds)?;
            assert!(clock.is_wrong_for(child.id(), seconds)?, "{seconds}");
            assert!(!clock.is_wrong_for(child.id(), seconds + 60)?, "{seconds}");
        }
        assert!(
            !clock.is_wrong_for(std::process::id(), 0)?,
            "a process without the preloaded library does not use the fake clock"
        );
        drop(child.stdin.take());
        child.wait()?;
        Ok(())
    }
}
