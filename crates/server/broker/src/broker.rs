//! The broker's handle and its dependencies.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_archive::Archiver;
use quipu_erasure::{ErasureService, KeyChecks};
use quipu_groups::Coordinator;
use quipu_hosting::{FollowerReads, Hosting};
use quipu_indexes::Indexes;
use quipu_metadata::Image;
use quipu_metadata::lineage::Lineage;
use quipu_node::Node;
use quipu_queues::Queues;
use quipu_registry::Schemas;
use quipu_restore::Restorer;
use quipu_runtime::Clock;
use quipu_search::Search;
use quipu_security::audit::AuditLog;
use quipu_streams::Streams;
use quipu_types::health::Problem;
use quipu_types::{NodeId, TimestampMs, TopicId, TopicName};
use tokio::sync::{Notify, Semaphore};

use crate::advertised::Advertised;
use crate::fetch::FetchMemory;
use crate::history::History;
use crate::meters::Meters;
use crate::produce::Sampler;
use crate::quotas::Accounts;
use crate::stand_ins::StandIns;

/// The operations of a node. Clients reach them through a [`Caller`](crate::Caller). Cheap to clone.
#[derive(Clone)]
pub struct Broker {
    pub(crate) node: Arc<Node>,
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    pub(crate) hosting: Arc<Hosting>,
    pub(crate) groups: Arc<Coordinator>,
    pub(crate) queues: Arc<Queues>,
    pub(crate) indexes: Arc<Indexes>,
    pub(crate) archiver: Arc<Archiver>,
    pub(crate) streams: Arc<Streams>,
    pub(crate) schemas: Arc<Schemas>,
    pub(crate) search: Search,
    pub(crate) restorer: Restorer,
    pub(crate) audit: Arc<AuditLog>,
    pub(crate) erasure: Arc<ErasureService>,
    pub(crate) key_checks: Mutex<KeyChecks>,
    /// Limits concurrent inspections of large batches.
    pub(crate) inspection_permits: Semaphore,
    pub(crate) compression: Sampler,
    pub(crate) advertised: Advertised,
    pub(crate) tls_ports: OnceLock<Vec<(&'static str, Arc<quipu_tls::PortTls>)>>,
    pub(crate) reporter: OnceLock<Reporter>,
    pub(crate) log_control: OnceLock<LogControl>,
    pub(crate) fetch_memory: FetchMemory,
    pub(crate) follower_reads: Arc<FollowerReads>,
    pub(crate) accounts: Accounts,
    pub(crate) stand_ins: StandIns,
    pub(crate) meters: Mutex<Meters>,
    pub(crate) history: History,
    /// Notified when this node becomes isolated.
    pub(crate) isolated: Notify,
    /// When the broker's counters started, in milliseconds since 1970.
    pub(crate) counting_since_ms: i64,
}

/// Applies a log filter for a time, and returns the whole filter in effect or why it is invalid.
pub(crate) type LogControl = Box<dyn Fn(&str, Duration) -> Result<String, String> + Send + Sync>;

/// Returns problems of this node outside the broker.
pub(crate) type Reporter = Box<dyn Fn() -> Vec<Problem> + Send + Sync>;

impl Broker {
    /// Responds to one kind of call from other nodes.
    pub(crate) fn on_call<A: Future<Output = Result<Bytes, String>> + Send + 'static>(
        &self,
        kind: u32,
        respond: impl Fn(Self, Bytes) -> A + Send + Sync + 'static,
    ) {
        // The broker owns the handler, so a strong reference would form a cycle.
        let weak = Arc::downgrade(&self.inner);
        self.node.on_call(kind, move |node, request| {
            let response = weak.upgrade().map(|inner| respond(Self { node, inner }, request));
            async move {
                match response {
                    Some(response) => response.await,
                    None => Err("the node is shutting down".to_owned()),
                }
            }
        });
    }

    /// Adds the problems that `check` finds outside the broker to this node's health report. Only
    /// the first call has an effect.
    pub fn add_health_check(&self, check: impl Fn() -> Vec<Problem> + Send + Sync + 'static) {
        let _ = self.inner.reporter.set(Box::new(check));
    }

    /// What is known about the addresses that this node advertises.
    #[must_use]
    pub fn advertised(&self) -> &Advertised {
        &self.inner.advertised
    }

    /// This node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.node.id
    }

    /// The id of the cluster. It is final once the node is ready.
    #[must_use]
    pub fn cluster_id(&self) -> quipu_types::ClusterId {
        self.image().cluster
    }

    /// The broker's clock.
    #[must_use]
    pub fn clock(&self) -> &Clock {
        &self.node.clock
    }

    /// The time on which a majority of the nodes' clocks agree.
    #[must_use]
    pub fn cluster_time(&self) -> TimestampMs {
        self.node.cluster_time()
    }

    /// The name of the topic with this id. No permission is checked, so pass only an id that the
    /// client is already allowed to use.
    #[must_use]
    pub fn topic_name(&self, id: &TopicId) -> Option<TopicName> {
        self.image().topic_by_id(id).map(|topic| topic.name.clone())
    }

    /// The origin of a topic, if it was restored from a backup.
    #[must_use]
    pub fn lineage(&self, id: &TopicId) -> Option<Arc<Lineage>> {
        self.image().topic_by_id(id)?.lineage.clone()
    }

    /// The replication factor of a topic that does not specify one.
    #[must_use]
    pub fn default_replication(&self) -> u8 {
        self.image().default_replication()
    }

    /// The values that policies give to a new topic named `name`, according to this node's image.
    #[must_use]
    pub fn creation_policy(&self, name: &str) -> quipu_metadata::policy::Creation {
        self.image().policies.creation(name)
    }

    /// The metadata as this node knows it.
    #[must_use]
    pub(crate) fn image(&self) -> Arc<Image> {
        self.node.image()
    }

    /// The operations on consumer groups.
    #[must_use]
    pub(crate) fn groups(&self) -> &Arc<Coordinator> {
        &self.inner.groups
    }

    /// The operations that deliver the records of queues.
    #[must_use]
    pub(crate) fn queues(&self) -> &Queues {
        &self.inner.queues
    }

    /// The service that indexes event streams, and checks the conditions of appends to them.
    #[must_use]
    pub(crate) fn streams(&self) -> &Arc<Streams> {
        &self.inner.streams
    }

    /// The schema registry.
    #[must_use]
    pub(crate) fn schemas(&self) -> &Arc<Schemas> {
        &self.inner.schemas
    }

    /// The search for events by id.
    #[must_use]
    pub(crate) fn search(&self) -> &Search {
        &self.inner.search
    }

    /// The service that restores topics and settings from a backup.
    #[must_use]
    pub(crate) fn restorer(&self) -> &Restorer {
        &self.inner.restorer
    }

    /// This node's audit log.
    #[must_use]
    pub fn audit(&self) -> &Arc<AuditLog> {
        &self.inner.audit
    }

    /// This node's part in erasures.
    #[must_use]
    pub(crate) fn erasure(&self) -> &ErasureService {
        &self.inner.erasure
    }
}

impl std::fmt::Debug for Broker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Broker").field("node", &self.node.id).finish_non_exhaustive()
    }
}
