//! The state from which a summary computes rates.

use std::collections::HashMap;

use quipu_node::history::RateMeter;
use quipu_types::{PartitionIndex, TopicId};

#[derive(Default)]
pub(crate) struct Meters {
    /// The partitions that this node leads, and the sum of their high watermarks.
    pub(crate) topics: HashMap<TopicId, (Vec<PartitionIndex>, RateMeter)>,
    pub(crate) traffic: Option<(RateMeter, RateMeter)>,
}
