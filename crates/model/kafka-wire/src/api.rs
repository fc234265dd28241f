//! The requests and responses, one file per API. Structures and fields have Kafka's names.
//!
//! Each field is documented with its declaration:
//!
//! | Declaration | Meaning |
//! |---|---|
//! | `first 4`, `last 10` | the first and the last version that has the field |
//! | `null 1` | the first version that allows null; before it, `None` is written as empty |
//! | `tag 0` | a tagged field (KIP-482), which is omitted if it has its default value |
//! | `= -1` | the default, also used in versions that lack the field |
//!
//! Without a declared default, the default is zero, empty or `None`.
//!
//! Only the versions in [`ApiKey::versions`](crate::ApiKey::versions) are declared. Tagged fields
//! that Quipu neither reads nor writes are not declared.

mod alter_configs;
mod api_versions;
mod consumer_group_describe;
mod consumer_group_heartbeat;
mod create_partitions;
mod create_topics;
mod delete_groups;
mod delete_records;
mod delete_topics;
mod describe_acls;
mod describe_cluster;
mod describe_configs;
mod describe_groups;
mod describe_log_dirs;
mod describe_producers;
mod describe_transactions;
mod elect_leaders;
mod fetch;
mod find_coordinator;
mod heartbeat;
mod incremental_alter_configs;
mod init_producer_id;
mod join_group;
mod leave_group;
mod list_groups;
mod list_offsets;
mod list_partition_reassignments;
mod list_transactions;
mod metadata;
mod offset_commit;
mod offset_delete;
mod offset_fetch;
mod offset_for_leader_epoch;
mod produce;
mod sasl;
mod sync_group;
mod transactions;
mod unregister_broker;

pub use alter_configs::*;
pub use api_versions::*;
pub use consumer_group_describe::*;
pub use consumer_group_heartbeat::*;
pub use create_partitions::*;
pub use create_topics::*;
pub use delete_groups::*;
pub use delete_records::*;
pub use delete_topics::*;
pub use describe_acls::*;
pub use describe_cluster::*;
pub use describe_configs::*;
pub use describe_groups::*;
pub use describe_log_dirs::*;
pub use describe_producers::*;
pub use describe_transactions::*;
pub use elect_leaders::*;
pub use fetch::*;
pub use find_coordinator::*;
pub use heartbeat::*;
pub use incremental_alter_configs::*;
pub use init_producer_id::*;
pub use join_group::*;
pub use leave_group::*;
pub use list_groups::*;
pub use list_offsets::*;
pub use list_partition_reassignments::*;
pub use list_transactions::*;
pub use metadata::*;
pub use offset_commit::*;
pub use offset_delete::*;
pub use offset_fetch::*;
pub use offset_for_leader_epoch::*;
pub use produce::*;
pub use sasl::*;
pub use sync_group::*;
pub use transactions::*;
pub use unregister_broker::*;
