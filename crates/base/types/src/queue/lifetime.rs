//! How long a topic keeps the records of its queues, and the limits on delays and pauses that follow
//! from that.

use super::{DUE_HEADER, QueueChange, QueueError, TICKET_HEADER, TicketHash};
use crate::limits::{QUEUE_DELAY_MAX, QUEUE_LOCK_MAX};
use crate::record::Record;
use crate::{TimestampMs, parse_duration_ms, print_duration};

/// Durations, and times in seconds. Read as milliseconds since 1970, they are long past, and the
/// record would be delivered immediately. Zero means that in any unit.
const MISTAKEN_TIMES: std::ops::Range<i64> = 1..100_000_000_000;

/// For how many days after its due time a record may be published with its ticket.
const TICKET_DAYS: i64 = 7;

/// The settings of a topic that bound how long a record may wait in a queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lifetime {
    /// `retention-time`, or `None` if no record is deleted because of its age.
    pub retention_ms: Option<u64>,
    /// `delay-max`, where `None` is `auto`.
    pub delay_max_ms: Option<u64>,
    /// `retention-waits`.
    pub waits_ms: u64,
}

/// The reason why the headers of a delayed record are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidDelay {
    #[error("the header {DUE_HEADER} must be the milliseconds since 1970, as decimal text")]
    Due,
    #[error("the header {DUE_HEADER} is in seconds, or is a duration: use milliseconds since 1970")]
    Unit,
    #[error("the header {TICKET_HEADER} must be a SHA-256, as 64 hexadecimal digits")]
    Ticket,
    #[error(
        "the event was due more than {TICKET_DAYS} days ago, and may have been cancelled: if it is \
         still wanted, publish it without a delay, or without the header {TICKET_HEADER}"
    )]
    Expired,
    #[error(
        "a delay of {}s is too long: the limit is {}; shorten it, or raise the topic's delay-max",
        .delay_ms.div_ceil(1_000),
        print_duration(*.limit_ms)
    )]
    TooLong { delay_ms: u64, limit_ms: u64 },
}

impl Lifetime {
    /// The highest `delay-max`.
    pub const DELAY_MS_MAX: u64 = QUEUE_DELAY_MAX.as_secs() * 1_000;

    /// Reads the settings from their texts, as the description of a topic has them.
    pub fn from_texts<'a>(text_of: impl Fn(&str) -> Option<&'a str>) -> Self {
        let duration = |key: &str| text_of(key).and_then(parse_duration_ms);
        let deletes = text_of("cleanup-policy").is_none_or(|it| it.contains("delete"));
        let forbids_delays = text_of("delay-max") == Some("0");
        Self {
            retention_ms: if deletes { duration("retention-time") } else { None },
            delay_max_ms: if forbids_delays { Some(0) } else { duration("delay-max") },
            waits_ms: duration("retention-waits").unwrap_or(0),
        }
    }

    /// The longest delay. By default, half of the retention remains for handling the record.
    #[must_use]
    pub fn delay_limit_ms(self) -> u64 {
        let automatic_ms = self.retention_ms.unwrap_or(u64::MAX) / 2;
        self.delay_max_ms.unwrap_or(automatic_ms).min(Self::DELAY_MS_MAX)
    }

    /// The age at which retention deletes a record even if it is unsettled.
    #[must_use]
    pub fn held_ms(self) -> Option<u64> {
        let retention_ms = self.retention_ms?;
        if self.waits_ms == 0 {
            return Some(retention_ms);
        }
        Some(retention_ms.max(self.delay_limit_ms()).saturating_add(self.waits_ms))
    }

    /// The longest pause of a nack or a deferral. Receivers need pauses even if the topic forbids
    /// delays, so a pause as long as a lock is allowed if the record outlasts it.
    #[must_use]
    pub fn pause_limit_ms(self) -> u64 {
        let lock_ms = QUEUE_LOCK_MAX.as_secs() * 1_000;
        let safe_ms = self.held_ms().unwrap_or(u64::MAX) / 2;
        self.delay_limit_ms().max(lock_ms.min(safe_ms))
    }

    /// # Errors
    /// [`QueueError::Pause`].
    pub fn check_pause(self, pause_ms: u64) -> Result<(), QueueError> {
        let limit_ms = self.pause_limit_ms();
        if pause_ms > limit_ms { Err(QueueError::Pause { pause_ms, limit_ms }) } else { Ok(()) }
    }

    /// Checks the pauses that a change sets, which would otherwise end early without an error.
    ///
    /// # Errors
    /// [`QueueError::Pause`].
    pub fn check_change(self, change: &QueueChange) -> Result<(), QueueError> {
        let (QueueChange::Declare { settings, .. } | QueueChange::Alter { settings }) = change
        else {
            return Ok(());
        };
        ["first-pause", "longest-pause"]
            .into_iter()
            .filter_map(|key| parse_duration_ms(settings.get(key)?))
            .try_for_each(|pause_ms| self.check_pause(pause_ms))
    }

    /// Checks the due time and the ticket of a record. A header with a null value counts as absent.
    ///
    /// # Errors
    /// [`InvalidDelay`].
    pub fn check_delay(self, record: &Record, now: TimestampMs) -> Result<(), InvalidDelay> {
        if let Some(Some(hash)) = record.header(TICKET_HEADER)
            && TicketHash::from_header(hash).is_none()
        {
            return Err(InvalidDelay::Ticket);
        }

        let Some(Some(text)) = record.header(DUE_HEADER) else { return Ok(()) };
        let due = parse_due(text).ok_or(InvalidDelay::Due)?;
        if MISTAKEN_TIMES.contains(&due.get()) {
            return Err(InvalidDelay::Unit);
        }

        let delay_ms = u64::try_from(due.get().saturating_sub(now.get())).unwrap_or(0);
        let limit_ms = self.delay_limit_ms();
        // A delay of exactly the limit must pass even if the publisher's clock is a little ahead.
        let tolerance_ms = (limit_ms / 100).min(3_600_000);
        if delay_ms > limit_ms + tolerance_ms {
            return Err(InvalidDelay::TooLong { delay_ms, limit_ms });
        }
        Ok(())
    }
}

/// Whether a partition may have forgotten the cancellation of a ticket with this due time. The due
/// time 0 means "immediately", and could never be cancelled.
#[must_use]
pub fn is_ticket_expired(due: TimestampMs, now: TimestampMs) -> bool {
    (1..now.get().saturating_sub(TICKET_DAYS * 24 * 3_600_000)).contains(&due.get())
}

/// See [`is_ticket_expired`].
#[must_use]
pub fn has_expired_ticket(record: &Record, now: TimestampMs) -> bool {
    let due = record.header(DUE_HEADER).flatten().and_then(|text| parse_due(text));
    record.header(TICKET_HEADER).flatten().is_some()
        && due.is_some_and(|due| is_ticket_expired(due, now))
}

/// Parses the value of [`DUE_HEADER`], and rounds it up.
#[must_use]
pub fn parse_due(value: &[u8]) -> Option<TimestampMs> {
    // Parse a float, because SQL and scripts may write the time with a fraction or an exponent.
    let ms = str::from_utf8(value).ok()?.trim().parse::<f64>().ok().filter(|ms| ms.is_finite())?;
    #[expect(clippy::cast_possible_truncation, reason = "it saturates")]
    Some(TimestampMs::new(ms.ceil() as i64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::record::RecordHeader;

    fn lifetime(retention: &str, delay_max: &str, waits: &str) -> Lifetime {
        Lifetime::from_texts(|key| match key {
            "retention-time" => Some(retention),
            "delay-max" => Some(delay_max),
            "retention-waits" => Some(waits),
            _ => None,
        })
    }

    #[test]
    fn the_limits_follow_from_the_settings() {
        for (lifetime, delay, pause, held) in [
            (lifetime("unlimited", "auto", "7d"), "365d", "365d", None),
            (lifetime("30d", "auto", "7d"), "15d", "15d", Some("37d")),
            (lifetime("1d", "90d", "7d"), "90d", "90d", Some("97d")),
            (lifetime("1d", "0", "7d"), "0ms", "12h", Some("8d")),
            (lifetime("1h", "auto", "0"), "30m", "30m", Some("1h")),
            (lifetime("1h", "1d", "0"), "1d", "1d", Some("1h")),
        ] {
            assert_eq!(print_duration(lifetime.delay_limit_ms()), delay, "{lifetime:?}");
            assert_eq!(print_duration(lifetime.pause_limit_ms()), pause, "{lifetime:?}");
            assert_eq!(lifetime.held_ms().map(print_duration).as_deref(), held, "{lifetime:?}");
        }
    }

    #[test]
    fn a_delay_is_well_formed_and_within_the_limit() {
        let now = TimestampMs::new(1_800_000_000_000);
        let too_long = InvalidDelay::TooLong { delay_ms: 101_001, limit_ms: 100_000 };
        for (name, value, expected) in [
            (DUE_HEADER, None, Ok(())),
            (DUE_HEADER, Some("0"), Ok(())),
            (DUE_HEADER, Some(" 1.8E12"), Ok(())),
            (DUE_HEADER, Some("1800000101000"), Ok(())),
            (DUE_HEADER, Some("1800000101001"), Err(too_long)),
            (DUE_HEADER, Some("1800000060"), Err(InvalidDelay::Unit)),
            (DUE_HEADER, Some("3600000"), Err(InvalidDelay::Unit)),
            (DUE_HEADER, Some(""), Err(InvalidDelay::Due)),
            (DUE_HEADER, Some("NaN"), Err(InvalidDelay::Due)),
            (DUE_HEADER, Some("2027-01-01"), Err(InvalidDelay::Due)),
            (TICKET_HEADER, Some("abc"), Err(InvalidDelay::Ticket)),
        ] {
            let headers = vec![RecordHeader::new(name, value.map(bytes::Bytes::from))];
            let record = Record { headers, ..Record::default() };
            let checked = lifetime("1d", "100s", "7d").check_delay(&record, now);
            assert_eq!(checked, expected, "{name}: {value:?}");
        }
    }
}
