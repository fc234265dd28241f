//! The progress of a run.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{HumanCount, ProgressBar, ProgressFinish, ProgressStyle};
use tokio::time::Instant;

use super::outcome::{Window, micros, per_second};

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `work`, and shows a bar on stderr if that is a terminal. `acked` counts the
/// acknowledgements of all producers.
pub(super) async fn during<T>(
    window: Window,
    acked: &AtomicU64,
    mut work: impl Future<Output = T> + Unpin,
) -> T {
    let style = ProgressStyle::with_template("{bar:30} {percent} %  {msg}  {elapsed}");
    let bar = ProgressBar::new(micros(window.end - window.run_start))
        .with_style(style.expect("the template is valid"))
        .with_finish(ProgressFinish::AndClear);
    bar.set_message(phase(window, window.run_start));

    let (mut updated_at, mut acked_before) = (window.run_start, 0);
    loop {
        if let Ok(output) = tokio::time::timeout(UPDATE_INTERVAL, &mut work).await {
            return output;
        }
        let (now, acked_now) = (Instant::now(), acked.load(Ordering::Relaxed));
        let rate = HumanCount(per_second(acked_now - acked_before, now - updated_at));
        bar.set_position(micros(now.min(window.end) - window.run_start));
        bar.set_message(format!("{}: {rate} records/s", phase(window, now)));
        (updated_at, acked_before) = (now, acked_now);
    }
}

fn phase(window: Window, now: Instant) -> &'static str {
    if now < window.start {
        "warming up"
    } else if now < window.end {
        "measuring"
    } else {
        "waiting for the last records"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_progress_names_the_phase_of_the_run() {
        let second = Duration::from_secs(1);
        let window = Window::new(Instant::now(), second, second);
        let phases = [window.run_start, window.start, window.end].map(|now| phase(window, now));
        assert_eq!(phases, ["warming up", "measuring", "waiting for the last records"]);
    }
}
