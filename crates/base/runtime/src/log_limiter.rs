//! Limits log lines that a remote client can trigger.

use std::time::Duration;

use parking_lot::Mutex;

use crate::Clock;

const WINDOW: Duration = Duration::from_secs(10);
const LINES_PER_WINDOW: u32 = 20;

/// Admits 20 lines in 10 seconds.
#[derive(Debug, Default)]
pub struct LogLimiter(Mutex<Window>);

#[derive(Debug, Default)]
struct Window {
    start: Duration,
    lines: u32,
    suppressed: u64,
}

impl LogLimiter {
    /// If a line may be written now, returns the number of lines that were suppressed since the
    /// previous one.
    pub fn admit(&self, clock: &Clock) -> Option<u64> {
        let now = clock.monotonic();
        let mut window = self.0.lock();
        if now >= window.start + WINDOW {
            window.start = now;
            window.lines = 0;
        }

        if window.lines >= LINES_PER_WINDOW {
            window.suppressed += 1;
            return None;
        }
        window.lines += 1;
        Some(std::mem::take(&mut window.suppressed))
    }
}
