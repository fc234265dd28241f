//! The retry policy for events that a handler fails to process.

use std::time::Duration;

use quipu_client::framework::with_jitter;

/// How often the first pause is doubled at most, so that the factor cannot overflow.
const DOUBLINGS_MAX: u32 = 20;

/// The number of attempts per event and the pauses between them. The default is 5 attempts, with
/// pauses of 1, 2, 4 and 8 seconds.
///
/// ```
/// use std::time::Duration;
///
/// use quipu_worker::Retries;
///
/// let patient = Retries::new(10).first_pause(Duration::from_secs(5));
/// # let _ = patient;
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retries {
    pub(super) attempts: u32,
    first_pause: Duration,
    longest_pause: Duration,
}

impl Default for Retries {
    fn default() -> Self {
        Self::new(5)
    }
}

impl Retries {
    /// Sets the number of attempts, including the first. The minimum is one. A queue accepts at most
    /// 1,000, or [`Self::unlimited`].
    #[must_use]
    pub fn new(attempts: u32) -> Self {
        let first_pause = Duration::from_secs(1);
        let longest_pause = Duration::from_secs(60);
        Self { attempts: attempts.max(1), first_pause, longest_pause }
    }

    /// Retries without a limit, so that only [`crate::Nack::dead_letter`] creates a dead letter.
    #[must_use]
    pub fn unlimited() -> Self {
        Self::new(u32::MAX)
    }

    /// The pause after the first attempt. Each further pause is twice as long. Default: 1 s.
    #[must_use]
    pub fn first_pause(self, pause: Duration) -> Self {
        Self { first_pause: pause, ..self }
    }

    /// The upper bound of the pauses. Default: 60 s.
    #[must_use]
    pub fn longest_pause(self, pause: Duration) -> Self {
        Self { longest_pause: pause, ..self }
    }

    /// The same policy as settings of a queue, without the pauses that have their defaults.
    pub(super) fn settings(&self) -> Vec<(&'static str, String)> {
        let Self { attempts, first_pause, longest_pause } = *self;
        let limit = if attempts == u32::MAX { "unlimited".into() } else { attempts.to_string() };
        let first_pause = first_pause.min(longest_pause);

        let mut settings = vec![("max-deliveries", limit)];
        if first_pause != Self::default().first_pause {
            settings.push(("first-pause", format!("{}ms", first_pause.as_millis())));
        }
        if longest_pause != Self::default().longest_pause {
            settings.push(("longest-pause", format!("{}ms", longest_pause.as_millis())));
        }
        settings
    }

    /// The pause after `failures` failures, multiplied by a random factor between 0.8 and 1.2.
    /// Returns `None` if no attempt is left.
    pub(super) fn pause(&self, failures: u32) -> Option<Duration> {
        if failures >= self.attempts {
            return None;
        }

        let doublings = failures.saturating_sub(1).min(DOUBLINGS_MAX);
        let pause = self.first_pause.saturating_mul(1 << doublings);
        Some(with_jitter(pause.min(self.longest_pause)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_end_with_the_attempts() {
        let retries = Retries::new(5).longest_pause(Duration::from_secs(3));
        let pauses: Vec<_> = (1..6).map(|failures| retries.pause(failures)).collect();
        let is_about = |pause: Option<Duration>, seconds: f64| {
            pause.is_some_and(|it| (0.79..=1.21).contains(&(it.as_secs_f64() / seconds)))
        };
        assert!(is_about(pauses[0], 1.0) && is_about(pauses[1], 2.0), "{pauses:?}");
        assert!(is_about(pauses[2], 3.0) && is_about(pauses[3], 3.0), "{pauses:?}");
        assert_eq!(pauses[4], None);
        assert_eq!(Retries::new(0).pause(1), None);
    }
}
