//! Topic operations: create, describe, alter, add partitions, delete. The metadata group makes the
//! changes. Any node can request a change, and then waits until the change is visible to users.

mod add_partitions;
mod alter;
mod create;
mod delete;
mod describe;
mod lookup;
mod relocate;
mod served;
mod yield_budget;

use std::collections::BTreeMap;

pub use quipu_metadata::topic_config::{Cleanup, KAFKA_TEXTS_BYTES_MAX, KafkaChange};
pub use quipu_metadata::{ConfigKey, Origin, Setting, TopicConfig, TopicRecord, Validation};

pub use add_partitions::{AddPartitions, GrownTopic};
pub use alter::AlterTopic;
pub(crate) use alter::deletes_sooner;
pub use create::CreateTopic;
pub use describe::{PartitionArchive, PartitionDescription, TopicDescription};
pub use lookup::LookupError;
pub(crate) use lookup::check_changeable;
pub use relocate::{Destination, MovePartitions};
pub use yield_budget::YieldBudget;

/// Settings in their textual form, sorted by key.
pub type ConfigTexts = BTreeMap<String, String>;
