//! The progress of a backup command.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use quipu_backup::Observer;
use quipu_insight::text;

use crate::output;

const SECONDS_PER_LINE: u64 = 10;

/// What a bar measures.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Bytes,
    Count,
}

/// A progress bar until it is dropped. Without a terminal, it prints a line every few seconds.
pub(crate) struct Bar {
    bar: ProgressBar,
    is_count: AtomicBool,
    /// The number of the last interval of [`SECONDS_PER_LINE`] for which a line was printed.
    last_line: AtomicU64,
}

impl Bar {
    pub(crate) fn bytes(activity: &'static str) -> Self {
        Self::new(activity, Unit::Bytes)
    }

    pub(crate) fn count(activity: &'static str) -> Self {
        Self::new(activity, Unit::Count)
    }

    fn new(activity: &'static str, unit: Unit) -> Self {
        let bar = ProgressBar::no_length()
            .with_style(style(unit))
            .with_message(activity)
            .with_finish(ProgressFinish::AndClear);
        bar.enable_steady_tick(Duration::from_millis(200));
        Self { bar, is_count: AtomicBool::new(unit == Unit::Count), last_line: AtomicU64::new(0) }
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
        if !self.bar.is_hidden() {
            return;
        }
        let seconds = self.bar.elapsed().as_secs();
        let due_line = seconds / SECONDS_PER_LINE;
        let last_line = self.last_line.fetch_max(due_line, Ordering::Relaxed);
        if last_line >= due_line {
            return;
        }

        let is_count = self.is_count.load(Ordering::Relaxed);
        let format_amount =
            |amount: u64| if is_count { amount.to_string() } else { text::bytes(amount) };
        let progress = match self.bar.length().map(format_amount) {
            Some(total) => format!("{} of {total}", format_amount(self.bar.position())),
            None => "still preparing".to_owned(),
        };
        output::note(&format!("{}: {progress} after {seconds} s", self.bar.message()));
    }
}

fn style(unit: Unit) -> ProgressStyle {
    let figures = match unit {
        Unit::Count => "{pos}/{len}",
        Unit::Bytes => "{bytes}/{total_bytes}  {bytes_per_sec}",
    };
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
        self.bar.set_style(style(Unit::Count));
        self.bar.set_message(activity);
    }

    fn warn(&self, message: &str) {
        self.bar.suspend(|| output::note(&format!("warning: {message}")));
    }
}
