//! Starts and stops the audit log, moves its records to the topic, and reports its heads.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quipu_audit::{ChainId, Head, Kind, Outcome, Record};
use quipu_metadata::{COMMIT_TIMEOUT, MetadataError, wait_while};
use quipu_node::{Node, calls};
use quipu_runtime::{Deadline, LOG_ALWAYS, OnExit, Rng, run_blocking};
use quipu_types::{NodeId, ShardId, TimestampMs};

use super::recorder::{AuditConfig, Recorder, STALL_WARNING, Stall, WhenFull};
use super::settings;
use super::spool::{Limit, Spool};
use super::topic::Appender;
use crate::metrics;

/// The pause between background flushes of the audit file. The records that are queued in this time
/// share one flush, unless a caller flushes them earlier.
const WRITE_PAUSE: Duration = Duration::from_millis(100);
/// The first pause after a failed append. It doubles up to `RETRY_PAUSE_MAX`.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often a requested flush checks that it can still complete.
const FLUSH_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a call or a shutdown waits for the local file. It allows for four slow flushes.
const FILE_TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout of the periodic report of a head.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of the cluster's audit log.
#[derive(Clone, Debug)]
pub struct AuditDescription {
    /// The reported head of each chain.
    pub heads: Vec<Head>,
    /// The nodes that did not complete a requested flush.
    pub unflushed: Vec<NodeId>,
    /// Whether this node's audit log is on.
    pub is_enabled: bool,
}

/// The audit log of a node. It records only after [`Self::start`].
pub struct AuditLog {
    pub(super) node: Arc<Node>,
    recorder: OnceLock<Arc<Recorder>>,
}

impl AuditLog {
    /// Creates the log, and registers the handler of `AUDIT_FLUSH`. Other nodes send that call even
    /// if this node's audit log is off.
    #[must_use]
    pub fn new(node: &Arc<Node>) -> Arc<Self> {
        let log = Arc::new(Self { node: Arc::clone(node), recorder: OnceLock::new() });

        // The node owns the handler, so a strong reference would form a cycle.
        let weak = Arc::downgrade(&log);
        node.on_call(calls::AUDIT_FLUSH, move |_, _| {
            let log = weak.upgrade().ok_or("the node is shutting down");
            async move {
                let is_flushed = log?.flush_unless_stalled().await;
                if !is_flushed {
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
        let random = u32::from_le_bytes([a, b, c, d]);
        let started = TimestampMs::new(self.node.clock.wall_ms());
        let chain = ChainId { node: self.node.id, started, random };

        let keeps_admitted = config.when_full == WhenFull::Refuse;
        let limit = Limit { bytes: config.file_bytes, keeps_admitted };
        let dir = config.dir.clone();
        let heads = self.node.image().audit.values().copied().collect();
        let opening =
            run_blocking(move || Spool::open(quipu_disk::real(), &dir, limit, chain, heads));
        let (spool, problem) = opening.await.map_err(io::Error::other)??;

        let recorder = Arc::new(Recorder::new(Arc::clone(&self.node), config, spool));
        if let Some(problem) = problem {
            tracing::error!(problem, "audit records may be lost; this node starts a new chain");
            let lost = recorder.new_record(None, Kind::Lost, Outcome::Unknown);
            recorder.add(Record { detail: Some(problem), ..lost });
        }

        record_node_event(&recorder, Record::START);
        // This cannot fail, because the log is started only once.
        let _ = self.recorder.set(Arc::clone(&recorder));

        let tasks = &self.node.tasks;
        tasks.spawn(
            "audit-file",
            OnExit::StopNode,
            run_writer(Arc::clone(self), Arc::clone(&recorder)),
        );
        tasks.spawn(
            "audit-topic",
            OnExit::StopNode,
            run_shipper(Arc::clone(self), Arc::clone(&recorder)),
        );
        let applying = settings::keep_applied(Arc::clone(&self.node), recorder.config.clone());
        tasks.spawn("audit-settings", OnExit::StopNode, applying);
        tasks.spawn("audit-heads", OnExit::StopNode, run_head_reporter(Arc::clone(self), recorder));
        Ok(())
    }

    /// Records that the node stops, and tries for `wait` to store all records in the topic. Call
    /// it while the node's Raft groups still run.
    pub async fn stop(&self, wait: Duration) {
        let Some(recorder) = self.recorder() else { return };
        record_node_event(recorder, Record::STOP);
        // If the flush does not complete, the next start sends the remaining records.
        wait_for_file(Box::pin(self.flush(wait))).await;
    }

    /// Writes to the local file what the last requests recorded after [`Self::stop`].
    pub async fn close(&self) {
        if let Some(recorder) = self.recorder() {
            wait_for_file(recorder.end_interval()).await;
        }
    }

    /// Flushes the queued records to the local file. If the disk hangs, they wait in memory.
    pub async fn flush_queue(&self) {
        if let Some(recorder) = self.recorder() {
            wait_for_file(recorder.flush_queue()).await;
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
        let unflushed = if flush { self.flush_all_nodes(deadline).await } else { Vec::new() };

        if !self.node.confirm_image(deadline).await {
            return Err(MetadataError::ControllerUnavailable);
        }
        Ok(AuditDescription {
            heads: self.node.image().audit.values().copied().collect(),
            unflushed,
            is_enabled: self.recorder().is_some(),
        })
    }

    /// Requests a flush from every node, and returns the nodes that did not complete it.
    async fn flush_all_nodes(&self, deadline: Deadline) -> Vec<NodeId> {
        let consensus = &self.node.consensus;
        let clock = &self.node.clock;
        // The caller needs the rest of its time to report the result.
        let deadline = Deadline::after(clock, deadline.remaining(clock) / 10 * 9);
        let nodes: Vec<NodeId> = self.node.image().nodes.keys().copied().collect();
        let flushes = nodes.into_iter().map(|node| async move {
            let is_flushed = consensus.is_alive(node)
                && consensus.call(node, calls::AUDIT_FLUSH, Bytes::new(), deadline).await.is_ok();
            if is_flushed { None } else { Some(node) }
        });
        futures::future::join_all(flushes).await.into_iter().flatten().collect()
    }

    /// Like [`Self::flush`], for as long as the topic and the metadata group accept writes.
    async fn flush_unless_stalled(&self) -> bool {
        let Some(recorder) = self.recorder() else { return true };
        let can_finish =
            || recorder.stall.borrow().is_none() && self.node.can_commit(ShardId::METADATA);
        let flush = self.flush(COMMIT_TIMEOUT);
        wait_while(FLUSH_CHECK_INTERVAL, can_finish, flush).await.unwrap_or(false)
    }

    /// Ends the interval. Returns whether, within `wait`, the topic has stored all records and the
    /// metadata group has stored their heads.
    async fn flush(&self, wait: Duration) -> bool {
        let Some(recorder) = self.recorder() else { return true };
        recorder.end_interval().await;

        let deadline = Deadline::after(&self.node.clock, wait);
        let mut status = recorder.status.subscribe();
        let written_bytes = status.borrow().written_bytes;
        let shipping =
            async { status.wait_for(|status| status.shipped_bytes >= written_bytes).await.is_ok() };
        let is_shipped = deadline.timeout(&self.node.clock, shipping).await.unwrap_or(false);

        let is_reported = self.report_heads(recorder, deadline).await;
        is_shipped && is_reported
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

async fn wait_for_file(flush: impl Future) {
    if tokio::time::timeout(FILE_TIMEOUT, flush).await.is_err() {
        tracing::warn!("the audit file was not flushed in time; its last records may be lost");
    }
}

fn record_node_event(recorder: &Recorder, operation: &str) {
    let record = recorder.new_record(None, Kind::Node, Outcome::Ok);
    recorder.add(Record { operation: Some(operation.to_owned()), ..record });
}

/// Writes queued records to the file, and ends each interval.
async fn run_writer(log: Arc<AuditLog>, recorder: Arc<Recorder>) {
    let clock = &log.node.clock;
    loop {
        let interval_end = Deadline::after(clock, recorder.config.interval);
        while !interval_end.is_past(clock) {
            if interval_end.timeout(clock, recorder.has_work.notified()).await.is_err() {
                break;
            }
            recorder.flush_queue().await;
            tokio::time::sleep(WRITE_PAUSE).await;
        }
        recorder.end_interval().await;
    }
}

/// Appends the records in the file to the topic.
async fn run_shipper(log: Arc<AuditLog>, recorder: Arc<Recorder>) {
    let mut status = recorder.status.subscribe();
    let mut appender = Appender::default();
    while status.wait_for(|status| status.written_bytes > status.shipped_bytes).await.is_ok() {
        let lines = recorder.with_spool(|spool| spool.unshipped()).await.unwrap_or_default();
        if lines.is_empty() {
            // The file cannot be read, or was changed by another process. Returning stops the node.
            return;
        }

        let since = log.node.clock.monotonic();
        let mut pause = RETRY_PAUSE;
        let mut is_logged = false;
        while let Err(why) = Box::pin(appender.append(&log.node, &lines)).await {
            let stalled_for = log.node.clock.monotonic().saturating_sub(since);
            if stalled_for >= STALL_WARNING && !is_logged {
                is_logged = true;
                tracing::warn!(why, "the audit topic accepts no records; they wait in the file");
            }
            metrics::audit_stalled(stalled_for);
            recorder.stall.send_replace(Some(Stall { since, why }));
            tokio::time::sleep(pause).await;
            pause = RETRY_PAUSE_MAX.min(2 * pause);
        }

        metrics::audit_stalled(Duration::ZERO);
        recorder.stall.send_replace(None);
        recorder.with_spool(move |spool| spool.mark_shipped(&lines)).await;
    }
}

/// Reports new heads once per interval. A failed report is repeated in the next interval.
async fn run_head_reporter(log: Arc<AuditLog>, recorder: Arc<Recorder>) {
    loop {
        tokio::time::sleep(recorder.config.interval).await;
        log.report_heads(&recorder, Deadline::after(&log.node.clock, REPORT_TIMEOUT)).await;
    }
}
