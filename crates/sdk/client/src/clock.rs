//! The wall clock. Monotonic time comes from tokio.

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
    TimestampMs::now().max(TimestampMs::new(0))
}
