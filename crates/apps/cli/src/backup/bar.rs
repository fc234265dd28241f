//! The progress of a backup command.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_backup::Observer;
use quipu_insight::text;

use crate::output;

const SECONDS_PER_LINE: u64 = 10;

/// A progress bar until it is dropped. Without a terminal, it prints a line every few seconds.
pub(crate) struct Bar {
    bar: ProgressBar,
    is_count: AtomicBool,
    lines: AtomicU64,
}

impl Bar {
    pub(crate) fn bytes(activity: &'static str) -> Self {
        Self::new(activity, false)
    }

    pub(crate) fn count(activity: &'static str) -> Self {
        Self::new(activity, true)
    }

    fn new(activity: &'static str, is_count: bool) -> Self {
        let bar = ProgressBar::no_length()
            .with_style(style(is_count))
            .with_message(activity)
            .with_finish(ProgressFinish::AndClear);
        bar.enable_steady_tick(Duration::from_millis(200));
        Self { bar, is_count: is_count.into(), lines: AtomicU64::new(0) }
    }

    /// Runs `work`, and prints the lines even while it makes no progress.
    pub(crate) async fn during<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = Box::pin(work);
        loop {
            match tokio::time::timeout(Duration::from_secs(1), &mut work).await {
                Ok(outcome) => return outcome,
                Err(_) => self.print_due_line(),
            }
        }
    }

    fn print_due_line(&self) {
        let seconds = self.bar.elapsed().as_secs();
        let due = seconds / SECONDS_PER_LINE;
        if self.bar.is_hidden() && self.lines.fetch_max(due, Ordering::Relaxed) < due {
            let is_count = self.is_count.load(Ordering::Relaxed);
            let unit = |it: u64| if is_count { it.to_string() } else { text::bytes(it) };
            let done = match self.bar.length().map(unit) {
                Some(total) => format!("{} of {total}", unit(self.bar.position())),
                None => "still preparing".to_owned(),
            };
            output::note(&format!("{}: {done} after {seconds} s", self.bar.message()));
        }
    }
}

fn style(is_count: bool) -> ProgressStyle {
    let figures = if is_count { "{pos}/{len}" } else { "{bytes}/{total_bytes}  {bytes_per_sec}" };
    let template = format!("{{msg}} {{bar:30}} {figures}  {{elapsed}}");
    ProgressStyle::with_template(&template).expect("the template is valid")
}

impl Observer for Bar {
    fn progress(&self, done: u64, total: u64) {
        self.bar.set_length(total);
        self.bar.set_position(done);
        self.print_due_line();
    }

    fn stage(&self, activity: &'static str) {
        self.is_count.store(true, Ordering::Relaxed);
        self.bar.set_style(style(true));
        self.bar.set_message(activity);
    }

    fn warn(&self, message: &str) {
        self.bar.suspend(|| output::note(&format!("warning: {message}")));
    }
}
