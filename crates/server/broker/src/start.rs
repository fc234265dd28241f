//! Starts a broker: its services, its tasks, and its handlers for calls from other nodes.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_archive::Archiver;
use quipu_erasure::{ErasureEnv, ErasureService};
use quipu_groups::Coordinator;
use quipu_hosting::{FollowerReads, Hosting};
use quipu_indexes::Indexes;
use quipu_node::{Node, Payload, calls};
use quipu_queues::Queues;
use quipu_registry::Schemas;
use quipu_restore::Restorer;
use quipu_runtime::OnExit;
use quipu_search::Search;
use quipu_security::audit::AuditLog;
use quipu_streams::Streams;
use quipu_types::limits;
use tokio::sync::{Notify, Semaphore};

use crate::advertised::Advertised;
use crate::broker::{Broker, Inner};
use crate::fetch::FetchMemory;
use crate::history::{History, collect};
use crate::produce::Sampler;
use crate::quotas::Accounts;
use crate::stand_ins::{self, StandIns};
use crate::transfer::transfer_own;

impl Broker {
    /// Starts serving operations. `groups` and `queues` must be among the shard duties that were
    /// passed to `hosting`.
    #[must_use]
    pub fn start(
        node: Arc<Node>,
        hosting: Hosting,
        groups: Arc<Coordinator>,
        queues: Arc<Queues>,
        indexes: Arc<Indexes>,
        archiver: Arc<Archiver>,
    ) -> Self {
        node.on_call(calls::TRANSFER_LEADER, |local, payload| async move {
            let (shard, node) = Payload::decode(payload).ok_or("payload is not a transfer")?;
            match transfer_own(&local, shard, node).await {
                Ok(()) => Ok(Bytes::new()),
                Err(error) => Err(error.to_string()),
            }
        });

        let hosting = Arc::new(hosting);
        indexes.start();
        let streams = start_streams(&node, &indexes, &hosting);
        let schemas = Schemas::new(&node);
        let search = Search::new(&node, &hosting);
        let restorer = Restorer::new(&node, &groups);
        let audit = AuditLog::new(&node);

        let erasure_audit = Arc::clone(&audit);
        let env = ErasureEnv {
            hosting: Arc::clone(&hosting),
            archiver: Arc::clone(&archiver),
            queues: Arc::clone(&queues),
            indexes: Arc::clone(&indexes),
            streams: Arc::clone(&streams),
            on_complete: Box::new(move |erasure| erasure_audit.record_erasure(erasure)),
        };
        let erasure = ErasureService::start(&node, env);

        let inner = Arc::new(Inner {
            hosting,
            groups,
            queues,
            indexes,
            archiver,
            streams,
            schemas,
            search,
            restorer,
            audit,
            erasure,
            inspection_permits: Semaphore::new(limits::BATCH_CHECKS_MAX),
            compression: Sampler::default(),
            advertised: Advertised::default(),
            tls_ports: OnceLock::new(),
            reporter: OnceLock::new(),
            log_control: OnceLock::new(),
            fetch_memory: FetchMemory::default(),
            follower_reads: FollowerReads::start(&node),
            accounts: Accounts::default(),
            stand_ins: StandIns::default(),
            meters: Mutex::default(),
            key_checks: Mutex::default(),
            history: History::default(),
            isolated: Notify::new(),
            counting_since_ms: node.clock.wall_ms(),
        });

        let weak = Arc::downgrade(&inner);
        let local = Arc::clone(&node);
        let repair = move |partition, offset| {
            if let Some(inner) = weak.upgrade() {
                inner.hosting.note_damage(&local.image(), partition, offset);
            }
        };
        inner.queues.on_damage(repair.clone());
        inner.archiver.on_damage(repair.clone());
        inner.indexes.on_damage(repair);

        let broker = Self { node, inner };
        crate::audit::serve_peers(&broker);
        crate::health::serve_peers(&broker);
        collect::serve_peers(&broker);
        broker.node.tasks.spawn("history", OnExit::StopNode, collect::run(broker.clone()));
        broker.node.tasks.spawn("stand-ins", OnExit::StopNode, stand_ins::run(broker.clone()));
        broker.node.tasks.spawn("rates", OnExit::StopNode, crate::summary::run(broker.clone()));
        broker.node.tasks.spawn(
            "isolation",
            OnExit::StopNode,
            crate::isolation::run(broker.clone()),
        );
        broker
    }
}

fn start_streams(node: &Arc<Node>, indexes: &Arc<Indexes>, hosting: &Hosting) -> Arc<Streams> {
    let streams = Streams::new(node, indexes);
    streams.serve_peers();
    node.tasks.spawn("stream-census", OnExit::StopNode, Arc::clone(&streams).run_census());

    let node = Arc::clone(node);
    let shared = Arc::clone(&streams);
    hosting.before_trimming_stores(move |partition, to| {
        let streams = Arc::clone(&shared);
        let deadline = node.commit_deadline();
        async move { streams.floor(partition, to, deadline).await.map_err(|it| it.to_string()) }
    });
    streams
}
