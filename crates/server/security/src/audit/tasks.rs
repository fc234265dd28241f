//! Starts and stops the audit log, moves its records to the topic, and reports its heads.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quipu_audit::{ChainId, Head, Kind, Outcome, Record};
use quipu_metadata::MetadataError;
use quipu_node::{Node, calls};
use quipu_runtime::{Deadline, LOG_ALWAYS, OnExit, Rng, run_blocking};
use quipu_types::{NodeId, TimestampMs};

use super::recorder::{AuditConfig, Recorder, STALL_WARNING, WhenFull};
use super::spool::{Limit, Spool};
use super::topic::Appender;
use crate::metrics;

/// Records that no caller waits for share one flush in this time.
const WRITE_PAUSE: Duration = Duration::from_millis(100);
/// The first pause after a failed append. It doubles up to `RETRY_PAUSE_MAX`.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Timeout of a requested flush, and of the report of a head.
const FLUSH_WAIT: Duration = Duration::from_secs(5);

/// The state of the cluster's audit log.
#[derive(Clone, Debug)]
pub struct AuditDescription {
    /// The reported head of each chain.
    pub heads: Vec<Head>,
    /// The nodes that did not complete a requested flush.
    pub unflushed: Vec<NodeId>,
    /// Whether this node records.
    pub is_enabled: bool,
}

/// The audit log of a node. It records only after [`Self::start`].
pub struct AuditLog {
    pub(super) node: Arc<Node>,
    recorder: OnceLock<Arc<Recorder>>,
}

impl AuditLog {
    /// Serves requests to flush, which a node receives even if it does not record.
    #[must_use]
    pub fn new(node: &Arc<Node>) -> Arc<Self> {
        let log = Arc::new(Self { node: Arc::clone(node), recorder: OnceLock::new() });

        // The node owns the handler, so a strong reference would form a cycle.
        let weak = Arc::downgrade(&log);
        node.on_call(calls::AUDIT_FLUSH, move |_, _| {
            let log = weak.upgrade().ok_or("the node is shutting down");
            async move {
                if !log?.flush(FLUSH_WAIT).await {
                    return Err("the flush did not complete".to_owned());
                }
                Ok(Bytes::new())
            }
        });
        log
    }

    /// Starts recording. Call it once, before the gate admits any client.
    ///
    /// # Errors
    /// If the local file cannot be opened or repaired.
    pub async fn start(self: &Arc<Self>, config: AuditConfig) -> io::Result<()> {
        let [a, b, c, d, ..] = Rng::from_entropy().next_u64().to_le_bytes();
        let started = TimestampMs::new(self.node.clock.wall_ms());
        let random = [a, b, c, d];
        let chain = ChainId { node: self.node.id, started, random: u32::from_le_bytes(random) };

        let keeps_admitted = config.when_full == WhenFull::Refuse;
        let limit = Limit { bytes: config.file_bytes, keeps_admitted };
        let dir = config.dir.clone();
        let heads = self.node.image().audit.values().copied().collect();
        let opening = move || Spool::open(quipu_disk::real(), &dir, limit, chain, heads);
        let (spool, problem) = run_blocking(opening).await.map_err(io::Error::other)??;

        let recorder = Arc::new(Recorder::new(Arc::clone(&self.node), config, spool));
        if let Some(problem) = problem {
            tracing::error!(problem, "audit records may be lost; this node starts a new chain");
            let lost = recorder.describe(None, Kind::Lost, Outcome::Unknown);
            recorder.add(Record { detail: Some(problem), ..lost });
        }

        record_event(&recorder, Record::START);
        let _ = self.recorder.set(Arc::clone(&recorder));

        let tasks = &self.node.tasks;
        tasks.spawn("audit-file", OnExit::StopNode, write(Arc::clone(self), Arc::clone(&recorder)));
        tasks.spawn("audit-topic", OnExit::StopNode, ship(Arc::clone(self), Arc::clone(&recorder)));
        tasks.spawn("audit-heads", OnExit::StopNode, report(Arc::clone(self), recorder));
        Ok(())
    }

    /// Records that the node stops, and tries for `wait` to store all records in the topic. Call
    /// it while the node's Raft groups still run.
    pub async fn stop(&self, wait: Duration) {
        let Some(recorder) = self.recorder() else { return };
        record_event(recorder, Record::STOP);
        self.flush(wait).await;
    }

    /// Writes to the local file what the last requests recorded after [`Self::stop`].
    pub async fn close(&self) {
        if let Some(recorder) = self.recorder() {
            recorder.write(true).await;
        }
    }

    /// The recorder, if this node is configured to record.
    pub fn recorder(&self) -> Option<&Arc<Recorder>> {
        self.recorder.get()
    }

    /// The current heads. With `flush`, every node first stores all that it has recorded.
    pub async fn describe(
        &self,
        flush: bool,
        deadline: Deadline,
    ) -> Result<AuditDescription, MetadataError> {
        let image = self.node.image();
        let consensus = &self.node.consensus;
        let until = deadline.earlier(Deadline::after(&self.node.clock, FLUSH_WAIT));
        let flush_one = |node: NodeId| async move {
            let is_flushed = consensus.is_alive(node)
                && consensus.call(node, calls::AUDIT_FLUSH, Bytes::new(), until).await.is_ok();
            (!is_flushed).then_some(node)
        };

        let nodes: Vec<NodeId> = image.nodes.keys().copied().collect();
        let nodes = if flush { nodes } else { Vec::new() };
        let unflushed = futures::future::join_all(nodes.into_iter().map(flush_one)).await;

        if !self.node.confirm_image(deadline).await {
            return Err(MetadataError::ControllerUnavailable);
        }
        Ok(AuditDescription {
            heads: self.node.image().audit.values().copied().collect(),
            unflushed: unflushed.into_iter().flatten().collect(),
            is_enabled: self.recorder().is_some(),
        })
    }

    /// Ends the interval. Returns whether all records reached the topic, and the head the metadata
    /// group, within `wait`.
    async fn flush(&self, wait: Duration) -> bool {
        let Some(recorder) = self.recorder() else { return true };
        recorder.write(true).await;

        let deadline = Deadline::after(&self.node.clock, wait);
        let mut status = recorder.status.subscribe();
        let written = status.borrow().written;
        let shipped = async { status.wait_for(|status| status.shipped >= written).await.is_ok() };
        let is_shipped = deadline.timeout(&self.node.clock, shipped).await.unwrap_or(false);

        self.report_heads(recorder, deadline).await && is_shipped
    }

    /// Logs and proposes the heads that the metadata group lacks. Returns whether it now has all.
    async fn report_heads(&self, recorder: &Recorder, deadline: Deadline) -> bool {
        let heads: Vec<Head> = recorder.status.borrow().heads.values().copied().collect();
        let mut is_reported = true;
        for head in heads {
            if self.node.image().audit.get(&head.chain).is_some_and(|known| known.seq >= head.seq) {
                continue;
            }

            tracing::info!(target: LOG_ALWAYS, head = %head.anchor(), "the audit chain has a new head");
            if let Err(error) = self.node.metadata.record_audit_head(head, deadline).await {
                tracing::debug!(%error, "the metadata group has not stored the audit head yet");
                is_reported = false;
            }
        }
        is_reported
    }
}

fn record_event(recorder: &Recorder, operation: &str) {
    let record = recorder.describe(None, Kind::Node, Outcome::Ok);
    recorder.add(Record { operation: Some(operation.to_owned()), ..record });
}

async fn write(log: Arc<AuditLog>, recorder: Arc<Recorder>) {
    let clock = &log.node.clock;
    loop {
        let end = Deadline::after(clock, recorder.config.interval);
        while !end.is_past(clock) && end.timeout(clock, recorder.has_work.notified()).await.is_ok()
        {
            recorder.write(false).await;
            tokio::time::sleep(WRITE_PAUSE).await;
        }
        recorder.write(true).await;
    }
}

async fn ship(log: Arc<AuditLog>, recorder: Arc<Recorder>) {
    let mut status = recorder.status.subscribe();
    let mut appender = Appender::default();
    while status.wait_for(|status| status.written > status.shipped).await.is_ok() {
        let lines = recorder.with_spool(|spool| spool.unshipped()).await.unwrap_or_default();
        if lines.is_empty() {
            // The file cannot be read, or was changed by another process.
            return;
        }

        let since = log.node.clock.monotonic();
        let mut pause = RETRY_PAUSE;
        let mut is_logged = false;
        while let Err(why) = Box::pin(appender.append(&log.node, &lines)).await {
            let lasted = log.node.clock.monotonic().saturating_sub(since);
            if lasted >= STALL_WARNING && !std::mem::replace(&mut is_logged, true) {
                tracing::warn!(why, "the audit topic accepts no records; they wait in the file");
            }
            metrics::audit_stalled(lasted);
            recorder.stall.send_replace(Some((since, why)));
            tokio::time::sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        }

        metrics::audit_stalled(Duration::ZERO);
        recorder.stall.send_replace(None);
        recorder.with_spool(move |spool| spool.mark_shipped(&lines)).await;
    }
}

async fn report(log: Arc<AuditLog>, recorder: Arc<Recorder>) {
    loop {
        tokio::time::sleep(recorder.config.interval).await;
        log.report_heads(&recorder, Deadline::after(&log.node.clock, FLUSH_WAIT)).await;
    }
}
