//! Restored events keep their timestamps, so retention may delete them immediately.

use std::str::FromStr;

use quipu_types::{TimestampMs, parse_duration_ms};

use crate::manifest::Topic;

/// The choice for topics that would lose events to retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retention {
    Unchanged,
    Unlimited,
    /// A retention time in milliseconds.
    Of(u64),
}

impl FromStr for Retention {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "unchanged" => Ok(Self::Unchanged),
            "unlimited" => Ok(Self::Unlimited),
            _ => parse_duration_ms(text)
                .map(Self::Of)
                .ok_or("expected a duration such as 90d, `unlimited` or `unchanged`"),
        }
    }
}

impl Retention {
    /// The retention of a topic that has `current_ms`. It is never shorter. `None` is unlimited.
    pub(super) fn raise(self, current_ms: Option<u64>) -> Option<u64> {
        match self {
            Self::Unchanged => current_ms,
            Self::Unlimited => None,
            Self::Of(ms) => current_ms.map(|current| current.max(ms)),
        }
    }
}

/// The share of a topic's bytes that is older than its retention, rounded up. It assumes an even
/// rate within each object.
pub(super) fn expired_percent(topic: &Topic, retention_ms: Option<u64>, now: TimestampMs) -> u8 {
    let Some(retention_ms) = retention_ms else { return 0 };
    let first_kept_ms = now.get().saturating_sub_unsigned(retention_ms);

    let mut expired_bytes = 0_u128;
    let mut retained_bytes = 0_u128;
    for partition in &topic.partitions {
        for object in &partition.objects {
            let oldest = object.oldest.get();
            let newest = object.newest.get();
            let offset_count = u128::from(object.end.get() - object.start.get());
            let trimmed_offsets =
                u128::from(partition.log_start.get().saturating_sub(object.start.get()));

            let expired_offsets = if newest < first_kept_ms {
                offset_count
            } else if oldest < first_kept_ms {
                (offset_count * u128::from(first_kept_ms.abs_diff(oldest)))
                    .div_ceil(newest.abs_diff(oldest).into())
            } else {
                0
            };

            // Weigh by bytes and not by offsets. An earlier restore may have left a gap of unused
            // offsets that is larger than the number of events.
            let bytes =
                |offsets: u128| (offsets * u128::from(object.bytes)).div_ceil(offset_count.max(1));
            expired_bytes += bytes(expired_offsets.saturating_sub(trimmed_offsets));
            retained_bytes += bytes(offset_count - trimmed_offsets);
        }
    }

    u8::try_from((100 * expired_bytes).div_ceil(retained_bytes.max(1)))
        .expect("a share is at most 100 percent")
}

#[cfg(test)]
mod tests {
    use quipu_types::Offset;

    use super::*;
    use crate::manifest::{Object, Partition};

    #[test]
    fn the_expired_share_counts_only_retained_offsets() {
        let percent = |log_start, retention_ms| {
            let object = |start: u32, end: u32| Object {
                start: Offset::new(start.into()),
                end: Offset::new(end.into()),
                bytes: (end - start).into(),
                oldest: TimestampMs::new(start.into()),
                newest: TimestampMs::new(end.into()),
                ..Object::default()
            };
            let log_start = Offset::new(log_start);
            let objects = vec![object(0, 60), object(60, 100)];
            let partitions = vec![Partition { log_start, objects, ..Partition::default() }];
            let topic = Topic { partitions, ..Topic::default() };
            expired_percent(&topic, retention_ms, TimestampMs::new(200))
        };
        let retentions = [None, Some(u64::MAX), Some(170), Some(125), Some(1)];
        assert_eq!(retentions.map(|ms| percent(0, ms)), [0, 0, 30, 75, 100]);
        assert_eq!(retentions.map(|ms| percent(50, ms)), [0, 0, 0, 50, 100]);
    }

    #[test]
    fn a_retention_is_never_shortened() {
        let raised = [Some(5), Some(50), None].map(|ms| Retention::Of(10).raise(ms));
        assert_eq!(raised, [Some(10), Some(50), None]);
    }
}
