//! The context of one request, and conversions that several handlers need.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::Hash;
use std::net::SocketAddr;
use std::sync::OnceLock;
use std::time::Duration;

use futures::StreamExt;
use quipu_access::{Action, Permission};
use quipu_broker::fetch::Isolation;
use quipu_broker::{Caller, OperationError};
use quipu_kafka_wire::{ApiKey, KafkaError, RequestHeader};
use quipu_runtime::Deadline;
use quipu_types::{Effect, ErrorCode, NodeId, Offset, PartitionIndex};

use super::address::Address;
use super::config_map::with_kafka_names;
use super::env::Config;
use super::error_map::kafka_error;
use crate::config::{CALL_TIMEOUT_DEFAULT, CALL_TIMEOUT_MAX};

// The values that stand for "none" on the wire.
pub(super) const NO_OFFSET: i64 = -1;
pub(super) const NO_TIMESTAMP: i64 = -1;
pub(super) const NO_NODE: i32 = -1;
pub(super) const NO_LEADER_EPOCH: i32 = -1;

/// The context passed to every handler.
#[derive(Debug)]
pub(super) struct Call<'a> {
    pub(super) caller: &'a Caller,
    pub(super) config: &'a Config,
    pub(super) api: ApiKey,
    pub(super) version: i16,
    /// The client's `client.id`; empty if it sent none.
    pub(super) client_id: &'a str,
    pub(super) peer: SocketAddr,
    first_error: OnceLock<ErrorCode>,
    addresses: OnceLock<BTreeMap<NodeId, Address>>,
}

/// The error of one entry in a response that has a field for the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) code: KafkaError,
    pub(super) message: String,
}

impl<'a> Call<'a> {
    pub(super) fn new(
        caller: &'a Caller,
        config: &'a Config,
        header: &'a RequestHeader,
        peer: SocketAddr,
    ) -> Self {
        Self {
            caller,
            config,
            api: header.api,
            version: header.version,
            client_id: header.client_id.as_deref().unwrap_or_default(),
            peer,
            first_error: OnceLock::new(),
            addresses: OnceLock::new(),
        }
    }

    /// The deadline of a request that asks for `timeout_ms`; 0 or less means the default.
    pub(super) fn deadline(&self, timeout_ms: i32) -> Deadline {
        let timeout = match u64::try_from(timeout_ms) {
            Ok(0) | Err(_) => CALL_TIMEOUT_DEFAULT,
            Ok(ms) => Duration::from_millis(ms).min(CALL_TIMEOUT_MAX),
        };
        Deadline::after(self.caller.clock(), timeout)
    }

    /// The deadline of a request that has no field for a timeout.
    pub(super) fn default_deadline(&self) -> Deadline {
        Deadline::after(self.caller.clock(), CALL_TIMEOUT_DEFAULT)
    }

    /// The address of a node for the listener by which the request came, if it has one.
    pub(super) fn address_of(&self, node: NodeId) -> Option<&Address> {
        if node == self.caller.node() {
            return Some(&self.config.advertised);
        }
        self.addresses.get_or_init(|| self.published_addresses()).get(&node)
    }

    /// Omits an address that cannot be parsed, because no client could connect to it.
    fn published_addresses(&self) -> BTreeMap<NodeId, Address> {
        self.caller
            .broker()
            .kafka_addresses(self.config.listener)
            .into_iter()
            .filter_map(|(node, address)| Some((node, address.parse().ok()?)))
            .collect()
    }

    /// Records `error` for metrics if it is the first of the request, and returns Kafka's code for
    /// it in this API.
    pub(super) fn record_error(&self, error: &impl OperationError) -> KafkaError {
        let code = self.record(error.code(), error.effect());
        if error.code() != ErrorCode::Denied {
            return code;
        }
        // Kafka has one denial code per kind of resource, and some APIs need permissions on several
        // kinds. Use the code of the denied resource, if the API may return it.
        denial_code(error).filter(|it| self.api.errors().contains(it)).unwrap_or(code)
    }

    /// Like [`Self::record_error`], for an error that had no effect.
    pub(super) fn record_code(&self, code: ErrorCode) -> KafkaError {
        self.record(code, Effect::None)
    }

    /// Like [`Self::record_error`], with the error's message, in which settings have Kafka's names.
    pub(super) fn record_failure(&self, error: &impl OperationError) -> Failure {
        let mut message = error.to_string();
        if error.code() == ErrorCode::InvalidConfig {
            message = with_kafka_names(message);
        }
        Failure { code: self.record_error(error), message }
    }

    /// Like [`Self::record_code`], with a message.
    pub(super) fn reject(&self, code: ErrorCode, message: impl Into<String>) -> Failure {
        Failure { code: self.record_code(code), message: message.into() }
    }

    pub(super) fn first_error(&self) -> Option<ErrorCode> {
        self.first_error.get().copied()
    }

    fn record(&self, code: ErrorCode, effect: Effect) -> KafkaError {
        self.first_error.get_or_init(|| code);
        kafka_error(self.api, self.version, code, effect)
    }
}

/// The code for a missing permission on a topic or on the cluster.
fn denial_code(error: &impl OperationError) -> Option<KafkaError> {
    let (_, permission) = error.fields().into_iter().find(|(name, _)| *name == "permission")?;
    let Permission { action, name } = permission.parse().ok()?;
    if Action::ON_TOPICS.contains(&action) {
        return Some(KafkaError::TopicAuthorizationFailed);
    }
    // Only a permission on the cluster has no name.
    if name.is_empty() { Some(KafkaError::ClusterAuthorizationFailed) } else { None }
}

/// A node's id on the wire. The setting `node.id` is at most one million.
pub(super) fn broker_id(node: NodeId) -> i32 {
    i32::try_from(node.get()).unwrap_or(i32::MAX)
}

/// A partition index from the wire. A negative index becomes one that no topic has.
pub(super) const fn partition_index(index: i32) -> PartitionIndex {
    PartitionIndex::new(index.cast_unsigned())
}

/// An isolation level from the wire. An unknown level shows no more than `read_committed` does.
pub(super) const fn isolation(level: i8) -> Isolation {
    const READ_UNCOMMITTED: i8 = 0;
    if level == READ_UNCOMMITTED { Isolation::Uncommitted } else { Isolation::Committed }
}

/// An offset on the wire.
pub(super) fn wire_offset(offset: Offset) -> i64 {
    i64::try_from(offset.get()).unwrap_or(i64::MAX)
}

/// Runs the entries of a request, a few at a time, and returns their results in order.
pub(super) async fn run_concurrently<F: Future>(
    entries: impl IntoIterator<Item = F>,
) -> Vec<F::Output> {
    const CONCURRENT_MAX: usize = 16;
    futures::stream::iter(entries).buffered(CONCURRENT_MAX).collect().await
}

/// The partitions that a request lists, by the name of their topic.
pub(super) type PartitionsByTopic = BTreeMap<String, BTreeSet<i32>>;

/// Merges the entries of a request, so that each partition is listed once.
pub(super) fn merge_partitions(
    topics: impl Iterator<Item = (String, Vec<i32>)>,
) -> PartitionsByTopic {
    let mut by_topic = PartitionsByTopic::new();
    for (topic, partitions) in topics {
        by_topic.entry(topic).or_default().extend(partitions);
    }
    by_topic
}

/// The keys that occur more than once.
pub(super) fn duplicates<K: Clone + Eq + Hash>(keys: impl IntoIterator<Item = K>) -> HashSet<K> {
    let mut seen = HashSet::new();
    let mut duplicates = HashSet::new();
    for key in keys {
        let is_first = seen.insert(key.clone());
        if !is_first {
            duplicates.insert(key);
        }
    }
    duplicates
}
