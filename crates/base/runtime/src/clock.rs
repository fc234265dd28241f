//! The monotonic clock and the wall clock.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A clock to be passed as a parameter.
///
/// Monotonic time follows tokio's clock inside a paused runtime, so that tests do not wait.
#[derive(Clone)]
pub struct Clock {
    origin: tokio::time::Instant,
    wall: Wall,
}

#[derive(Clone)]
enum Wall {
    System,
    Fixed(Arc<AtomicI64>),
}

impl Clock {
    /// The machine's clocks.
    #[must_use]
    pub fn system() -> Self {
        Self { origin: tokio::time::Instant::now(), wall: Wall::System }
    }

    /// A clock for tests, whose wall time changes only through [`Self::set_wall_ms`].
    #[must_use]
    pub fn fixed(wall_ms: i64) -> Self {
        let wall = Wall::Fixed(Arc::new(AtomicI64::new(wall_ms)));
        Self { origin: tokio::time::Instant::now(), wall }
    }

    /// Monotonic time since this clock was created.
    #[must_use]
    pub fn monotonic(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Milliseconds since the Unix epoch. May jump, so no safety property depends on it.
    #[must_use]
    pub fn wall_ms(&self) -> i64 {
        match &self.wall {
            Wall::System => system_wall_ms(),
            Wall::Fixed(now) => now.load(Ordering::Relaxed),
        }
    }

    /// Sets the wall time of a fixed clock. Has no effect on a system clock.
    pub fn set_wall_ms(&self, to: i64) {
        if let Wall::Fixed(now) = &self.wall {
            now.store(to, Ordering::Relaxed);
        }
    }

    /// Monotonic time for threads outside a runtime.
    #[must_use]
    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only place that reads the system clock"
    )]
    pub fn thread_instant() -> Instant {
        Instant::now()
    }
}

#[expect(clippy::disallowed_methods, reason = "this is the only place that reads the system clock")]
fn system_wall_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clock").field("monotonic", &self.monotonic()).finish_non_exhaustive()
    }
}
