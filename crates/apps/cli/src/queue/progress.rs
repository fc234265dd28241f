//! Shows the progress of a command that works through many records.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish};
use tokio::time::Instant;

use crate::output;

/// How often the progress is printed if there is no terminal.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// A line on stderr, which is removed when this is dropped.
pub(crate) struct Progress {
    bar: ProgressBar,
    logged_at: Instant,
}

impl Progress {
    pub(crate) fn new() -> Self {
        let bar = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        Self { bar, logged_at: Instant::now() }
    }

    pub(crate) fn show(&mut self, message: String) {
        if self.bar.is_hidden() && self.logged_at.elapsed() >= LOG_INTERVAL {
            self.logged_at = Instant::now();
            output::note(&message);
        }
        self.bar.set_message(message);
        self.bar.tick();
    }

    /// Prints a message above the line.
    pub(crate) fn note(&self, text: &str) {
        self.bar.suspend(|| output::note(text));
    }
}
