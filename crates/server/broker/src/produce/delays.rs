//! Checks the due times and tickets in a batch. A batch without them never gets here.

use std::sync::Arc;

use quipu_metadata::{Image, TopicRecord};
use quipu_registry::InvalidRecord;
use quipu_types::TimestampMs;
use quipu_types::record::RecordsIter;

use super::ProduceError;

/// Maximum number of records that one rejection names.
const REPORTED_MAX: usize = 100;

/// What the check needs. The limit is computed only when it is used, because that matches the topic
/// against all policies.
#[derive(Clone)]
pub(super) struct DelayCheck {
    pub(super) image: Arc<Image>,
    pub(super) topic: Arc<TopicRecord>,
    pub(super) now: TimestampMs,
}

impl DelayCheck {
    pub(super) fn run(&self, records: RecordsIter) -> Result<(), ProduceError> {
        let lifetime = self.image.effective(&self.topic).lifetime();
        let mut invalid = Vec::new();
        for (record, index) in records.zip(0..) {
            let (_, record) = record.map_err(ProduceError::Record)?;
            let Err(error) = lifetime.check_delay(&record, self.now) else { continue };

            let message = format!("topic {}: {error}", self.topic.name);
            invalid.push(InvalidRecord {
                index,
                message,
                event_type: None,
                schema: None,
                path: None,
            });
            if invalid.len() == REPORTED_MAX {
                break;
            }
        }
        if invalid.is_empty() { Ok(()) } else { Err(ProduceError::InvalidDelays(invalid)) }
    }
}
