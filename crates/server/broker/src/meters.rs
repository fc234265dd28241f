//! The state from which a summary computes rates.

use std::collections::HashMap;

use quipu_node::history::RateMeter;
use quipu_types::{PartitionIndex, TopicId};

#[derive(Default)]
pub(crate) struct Meters {
    pub(crate) topics: HashMap<TopicId, TopicMeter>,
    pub(crate) traffic: Option<TrafficMeters>,
}

pub(crate) struct TopicMeter {
    /// The partitions that this node leads.
    pub(crate) led_indexes: Vec<PartitionIndex>,
    /// The write rate, measured from the sum of the high watermarks of `led_indexes`.
    pub(crate) written_records: RateMeter,
}

pub(crate) struct TrafficMeters {
    pub(crate) bytes_in: RateMeter,
    pub(crate) bytes_out: RateMeter,
}
