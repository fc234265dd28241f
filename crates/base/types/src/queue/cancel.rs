//! The checks of a cancellation that a node and the test broker share.

use std::ops::Range;
use std::time::Duration;

use super::QueueError;
use crate::limits::QUEUE_DELAY_MAX;
use crate::{Offset, TimestampMs, TopicName};

/// How far the clock of a publisher may have been ahead.
const CLOCK_ALLOWANCE: Duration = Duration::from_hours(24);

/// Checks that a withdrawal may be appended to a topic.
///
/// # Errors
/// The topic is internal, or is or was compacted.
pub fn check_cancel_topic(name: &str, is_compacted: bool) -> Result<(), QueueError> {
    if TopicName::is_reserved(name) {
        return Err(QueueError::CancelInternal { topic: name.to_owned() });
    }
    if is_compacted {
        return Err(QueueError::Compacted { topic: name.to_owned() });
    }
    Ok(())
}

/// Checks that a record can have this due time. The bound is the highest possible `delay-max`,
/// because a record must stay cancellable after its topic's setting was lowered.
///
/// # Errors
/// [`QueueError::CancelDue`].
pub fn check_cancel_due(due: TimestampMs, now: TimestampMs) -> Result<(), QueueError> {
    let delay_ms = u64::try_from(due.get().saturating_sub(now.get())).unwrap_or(0);
    if Duration::from_millis(delay_ms) > QUEUE_DELAY_MAX + CLOCK_ALLOWANCE {
        return Err(QueueError::CancelDue { delay_ms });
    }
    Ok(())
}

/// The offsets of a cancellation by position.
///
/// # Errors
/// [`QueueError::CancelOffsets`].
pub fn cancel_offsets(start: u64, end: u64) -> Result<Range<Offset>, QueueError> {
    if start >= end {
        return Err(QueueError::CancelOffsets { start, end });
    }
    Ok(Offset::new(start)..Offset::new(end))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ErrorCode, OperationError};

    #[test]
    fn each_impossible_cancellation_has_its_code() {
        let now = TimestampMs::new(1);
        for (result, code) in [
            (check_cancel_topic("__quipu_audit", false), ErrorCode::TopicProtected),
            (check_cancel_topic("fees", true), ErrorCode::QueueConflict),
            (check_cancel_due(TimestampMs::new(i64::MAX), now), ErrorCode::InvalidDelay),
            (cancel_offsets(5, 5).map(drop), ErrorCode::Malformed),
            (cancel_offsets(5, 4).map(drop), ErrorCode::Malformed),
        ] {
            assert_eq!(result.unwrap_err().code(), code);
        }
    }
}
