//! The monotonic clock and the wall clock, and the time on which the nodes agree.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The value of `cluster_origin_ms` until it is set.
const UNSET: i64 = i64::MIN;

/// A clock to be passed as a parameter.
///
/// Monotonic time follows tokio's clock inside a paused runtime, so that tests do not wait.
#[derive(Clone)]
pub struct Clock {
    origin: tokio::time::Instant,
    wall: Wall,
    /// The cluster's time at `origin`, which all clones share.
    cluster_origin_ms: Arc<AtomicI64>,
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
        Self::new(Wall::System)
    }

    /// A clock for tests, whose wall time changes only through [`Self::set_wall_ms`].
    #[must_use]
    pub fn fixed(wall_ms: i64) -> Self {
        Self::new(Wall::Fixed(Arc::new(AtomicI64::new(wall_ms))))
    }

    fn new(wall: Wall) -> Self {
        let cluster_origin_ms = Arc::new(AtomicI64::new(UNSET));
        Self { origin: tokio::time::Instant::now(), wall, cluster_origin_ms }
    }

    /// Monotonic time since this clock was created.
    #[must_use]
    pub fn monotonic(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Milliseconds since the Unix epoch by the clocks of most nodes, or by this machine's clock
    /// until the nodes have compared their clocks. Use it for every time that is stored, or that is
    /// compared with a stored time.
    #[must_use]
    pub fn cluster_ms(&self) -> i64 {
        let elapsed_ms = i64::try_from(self.monotonic().as_millis()).unwrap_or(i64::MAX);
        match self.cluster_origin_ms.load(Ordering::Relaxed) {
            UNSET => self.wall_ms(),
            origin_ms => origin_ms.saturating_add(elapsed_ms),
        }
    }

    /// Sets what [`Self::cluster_ms`] was when the monotonic time was zero.
    pub fn set_cluster_origin_ms(&self, origin_ms: i64) {
        self.cluster_origin_ms.store(origin_ms, Ordering::Relaxed);
    }

    /// Milliseconds since the Unix epoch by this machine's clock, which may be wrong and may jump.
    #[must_use]
    pub fn wall_ms(&self) -> i64 {
        match &self.wall {
            Wall::System => system_wall_ms(),
            Wall::Fixed(now) => now.load(Ordering::Relaxed),
        }
    }

    /// Sets the wall time of a fixed clock. Has no effect on a system clock.
    pub fn set_wall_ms(&self, wall_ms: i64) {
        if let Wall::Fixed(now) = &self.wall {
            now.store(wall_ms, Ordering::Relaxed);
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
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Clock").field("monotonic", &self.monotonic()).finish_non_exhaustive()
    }
}
