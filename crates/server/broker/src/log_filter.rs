//! Lets an operator change the log filter of this node for a limited time.

use std::ops::RangeInclusive;
use std::time::Duration;

use quipu_types::OperationError;

use crate::Broker;

/// Maximum length of a filter, in bytes.
const FILTER_BYTES_MAX: usize = 1_024;
/// The allowed lifetimes of a temporary log filter. The maximum keeps a forgotten debug level from
/// filling the disk.
const DURATIONS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(86_400);

/// The reason why the log filter was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, OperationError)]
#[op(no_effect)]
pub enum LogFilterError {
    /// The filter is too long.
    #[error("the log filter has {0} bytes; the limit is {FILTER_BYTES_MAX}")]
    #[op(InvalidConfig, field = "filter")]
    TooLong(usize),
    /// The time is out of bounds.
    #[error("a log filter can be set for 1s to 24h, not for {0:?}")]
    #[op(InvalidConfig, field = "duration_ms")]
    Duration(Duration),
    /// The filter was rejected for the given reason.
    #[error("cannot set the log filter: {0}")]
    #[op(InvalidConfig, field = "filter")]
    Rejected(String),
}

impl Broker {
    /// Sets the function that applies a log filter for a time. An empty filter restores the
    /// configured one. Only the first call has an effect.
    pub fn add_log_control(
        &self,
        apply: impl Fn(&str, Duration) -> Result<String, String> + Send + Sync + 'static,
    ) {
        let _ = self.inner.log_control.set(Box::new(apply));
    }

    /// Applies a log filter for `duration`, and returns the whole filter in effect.
    pub(crate) fn set_log_filter(
        &self,
        filter: &str,
        duration: Duration,
    ) -> Result<String, LogFilterError> {
        if filter.len() > FILTER_BYTES_MAX {
            return Err(LogFilterError::TooLong(filter.len()));
        }
        if !filter.is_empty() && !DURATIONS.contains(&duration) {
            return Err(LogFilterError::Duration(duration));
        }

        let Some(apply) = self.inner.log_control.get() else {
            return Err(LogFilterError::Rejected("this node has no log".to_owned()));
        };
        apply(filter, duration).map_err(LogFilterError::Rejected)
    }
}
