//! Waiting for a condition.

use std::fs::File;
use std::future::Future;
use std::io::Write as _;
use std::time::Duration;

use anyhow::{Result, bail};

/// Polling interval.
const POLL: Duration = Duration::from_millis(20);
/// Names the file that lists the waits that used more than half of their time. `cargo xtask test`
/// sets it.
const SLOW_WAITS: &str = "QUIPU_SLOW_WAITS";

/// Polls `condition` until it returns a value, for at most `wait`. The condition's last error is
/// included in the timeout error.
///
/// # Errors
/// Fails on timeout. The error states what was awaited, for how long, and the condition's last
/// error.
pub async fn until<T, F: Future<Output = Result<T>>>(
    what: &str,
    wait: Duration,
    mut condition: impl FnMut() -> F,
) -> Result<T> {
    let began = tokio::time::Instant::now();
    let deadline = began + wait;
    let mut reason = "no reason yet".to_owned();
    loop {
        match tokio::time::timeout_at(deadline, condition()).await {
            Ok(Ok(value)) => {
                note_if_slow(what, began.elapsed(), wait);
                return Ok(value);
            }
            Ok(Err(last)) => reason = format!("{last:#}"),
            Err(_) => reason.push_str("; then the check did not return"),
        }
        if tokio::time::Instant::now() >= deadline {
            bail!("waited {wait:?} for {what}: {reason}");
        }
        tokio::time::sleep(POLL).await;
    }
}

fn note_if_slow(what: &str, used: Duration, wait: Duration) {
    let Some((line, path)) = slow_wait(what, used, wait).zip(std::env::var_os(SLOW_WAITS)) else {
        return;
    };
    let file = File::options().create(true).append(true).open(path);
    // One write for the whole line, so that the lines of concurrent tests do not interleave. An
    // error is ignored, because it would fail a test only in the runs in which it is slow.
    let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
}

/// A row of the table of slow waits: the used share of the time, the test, and what it awaited.
fn slow_wait(what: &str, used: Duration, wait: Duration) -> Option<String> {
    (used > wait / 2).then(|| {
        let percent = 100.0 * used.div_duration_f64(wait);
        // The test harness names each thread after its test.
        let thread = std::thread::current();
        let test = thread.name().unwrap_or("unknown");
        format!("| {percent:.0} % of {wait:?} | {test} | {} |\n", what.replace('\n', " "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wait_that_used_more_than_half_of_its_time_is_slow() {
        let row = |used| slow_wait("a leader", Duration::from_secs(used), Duration::from_secs(60));
        assert_eq!(row(30), None);
        let row = row(45).unwrap();
        assert!(row.starts_with("| 75 % of 60s | ") && row.ends_with(" | a leader |\n"), "{row}");
    }
}
