//! The wall clock. Monotonic time comes from tokio.

use std::sync::OnceLock;
use std::time::Duration;

use quipu_types::TimestampMs;

/// The longest supported wait, one year. A longer one might overflow an instant.
pub(crate) const FOREVER: Duration = Duration::from_secs(365 * 24 * 3_600);

/// Now, in milliseconds since 1970 UTC.
#[expect(
    clippy::disallowed_methods,
    reason = "the only place where the client reads the system clock"
)]
pub fn wall() -> TimestampMs {
    SOURCE.get().map_or_else(TimestampMs::now, |source| source()).max(TimestampMs::new(0))
}

static SOURCE: OnceLock<Box<dyn Fn() -> TimestampMs + Send + Sync>> = OnceLock::new();

/// Replaces the machine's clock for all clients of this process. A node passes the time on which the
/// cluster agrees. Only the first call has an effect.
pub fn set_wall(source: impl Fn() -> TimestampMs + Send + Sync + 'static) {
    SOURCE.get_or_init(|| Box::new(source));
}
