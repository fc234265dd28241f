//! The state that all parts of a run share: the trace, the verdict and the event counts.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::census::{Census, Event};
use super::plant::Plant;
use crate::planted::Planted;
use crate::trace::Trace;

/// The start time of every run. Unit: milliseconds since 1970.
const BEGIN_MS: i64 = 1_700_000_000_000;

/// The shared state of one run. Clones share it.
#[derive(Clone)]
pub(crate) struct RunContext {
    trace: Trace,
    plant: Option<Planted>,
    begun: Instant,
    census: Arc<Mutex<Census>>,
    violation: Arc<Mutex<Option<String>>>,
    /// Cancelled with the first violation.
    is_over: CancellationToken,
}

impl RunContext {
    pub(crate) fn new(trace: Trace, plant: Option<Planted>) -> Self {
        Self {
            trace,
            plant,
            begun: Instant::now(),
            census: Arc::default(),
            violation: Arc::default(),
            is_over: CancellationToken::new(),
        }
    }

    pub(crate) const fn trace(&self) -> &Trace {
        &self.trace
    }

    /// The planted L1 fault, if any.
    pub(crate) const fn plant(&self) -> Option<Plant> {
        match self.plant {
            Some(Planted::L1(plant)) => Some(plant),
            Some(Planted::Archive(_) | Planted::L2(_)) | None => None,
        }
    }

    /// Whether this fault is planted.
    pub(crate) fn has(&self, plant: impl Into<Planted>) -> bool {
        self.plant == Some(plant.into())
    }

    /// Simulated time since the beginning.
    pub(crate) fn now(&self) -> Duration {
        self.begun.elapsed()
    }

    /// The true time. Unit: milliseconds since 1970.
    pub(crate) fn wall_ms(&self) -> i64 {
        BEGIN_MS + i64::try_from(self.now().as_millis()).expect("runs are short")
    }

    /// Adds an event to the trace.
    pub(crate) fn note(&self, event: fmt::Arguments<'_>) {
        self.trace.note(format_args!("{:>6} {event}", self.now().as_millis()));
    }

    /// Adds an event to the trace, and to the counts.
    pub(crate) fn count(&self, kind: Event, event: fmt::Arguments<'_>) {
        self.census.lock().add(kind);
        self.note(event);
    }

    /// How often each kind of event happened.
    pub(crate) fn census(&self) -> Census {
        self.census.lock().clone()
    }

    /// Reports a violation. The first one ends the run.
    pub(crate) fn violated(&self, what: impl Into<String>) {
        let mut violation = self.violation.lock();
        if violation.is_none() {
            let what = what.into();
            self.note(format_args!("VIOLATION {what}"));
            *violation = Some(what);
            self.is_over.cancel();
        }
    }

    /// Reports a violation if a check failed.
    pub(crate) fn expect(&self, checked: Result<(), String>) {
        if let Err(what) = checked {
            self.violated(what);
        }
    }

    /// The first violation, if there was one.
    pub(crate) fn violation(&self) -> Option<String> {
        self.violation.lock().clone()
    }

    /// Waits for a violation.
    pub(crate) async fn over(&self) {
        self.is_over.cancelled().await;
    }
}
