//! The task that does this node's part in each round of an erasure.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_audit::{Kind, Outcome, Record};
use quipu_metadata::erasures::{ErasureChange, rounds};
use quipu_metadata::{Command, Image};
use quipu_node::{Payload, calls};
use quipu_runtime::{Deadline, LogLimiter, OnExit, run_blocking};
use quipu_types::PartitionId;
use quipu_types::erasure::Erasure;

use crate::Broker;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a failed attempt is as long as the attempt, within these bounds.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Findings per command, and per audit record.
const REPORTED_MAX: usize = 1_000;
const AUDITED_MAX: usize = 20;

/// Starts the task, and serves the calls of other nodes.
pub(crate) fn start(broker: &Broker) {
    let weak = Arc::downgrade(&broker.inner);
    let upgrade = move |node| {
        weak.upgrade().map(|inner| Broker { node, inner }).ok_or("the node is shutting down")
    };
    let for_status = upgrade.clone();

    broker.node.on_call(calls::ERASURE_STATUS, move |node, _| {
        let broker = for_status(node);
        async move { Ok(broker?.erasure_status().into()) }
    });

    broker.node.on_call(calls::STREAM_HEAD, move |node, payload| {
        let deadline = Deadline::after(&node.clock, calls::WAIT_MAX);
        let broker = upgrade(node);
        async move {
            let (id, name): (PartitionId, Bytes) =
                Payload::decode(payload).ok_or("payload is not a stream")?;
            Ok(broker?.live_head(id, &String::from_utf8_lossy(&name), deadline).await?.encode())
        }
    });

    let task = Task { broker: broker.clone(), cleared: None, log: LogLimiter::default() };
    broker.node.tasks.spawn("erasure", OnExit::StopNode, task.run());
}

struct Task {
    broker: Broker,
    /// The erasure and the placement for which the journal was cleared. Old records enter the
    /// journal again only when something moves.
    cleared: Option<(u64, u32)>,
    log: LogLimiter,
}

impl Task {
    async fn run(mut self) {
        let mut images = self.broker.node.metadata.watch();
        loop {
            self.set_status("starting");
            let open = images.borrow_and_update().erasures.open().map(|it| it.id);
            match open {
                Some(id) => Box::pin(self.complete(id)).await,
                None if images.changed().await.is_ok() => {}
                None => std::future::pending().await,
            }
        }
    }

    async fn complete(&mut self, id: u64) {
        loop {
            let image = self.broker.image();
            let begun = self.broker.clock().monotonic();
            let Some(erasure) = image.erasures.get(id) else { return };
            if erasure.is_complete() {
                return self.audit(erasure);
            }

            let mut pause = POLL_INTERVAL;
            if rounds::awaited(&image).contains(&self.broker.node())
                && let Err(why) = Box::pin(self.round(&image, erasure)).await
            {
                if let Some(suppressed) = self.log.admit(self.broker.clock()) {
                    tracing::warn!(erasure = id, why, suppressed, "an erasure waits for this node");
                }
                self.set_status(&why);
                pause = (self.broker.clock().monotonic() - begun).clamp(RETRY_MIN, RETRY_MAX);
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn round(&mut self, image: &Image, erasure: &Arc<Erasure>) -> Result<(), String> {
        let broker = &self.broker;
        let id = erasure.id;
        let erasing = &broker.inner.hosting.erasing;
        let round = rounds::current(image).ok_or("a partition or a replica is moving")?;

        let replicas = erasing.search(image, erasure).await?;
        let findings: Vec<_> = replicas
            .iter()
            .map(|it| it.finding)
            .filter(|it| it.records + it.undecodable > 0)
            .collect();
        for part in findings.chunks(REPORTED_MAX) {
            self.report(ErasureChange::Found { id, findings: part.to_vec() }).await?;
        }

        erasing.erase(erasure, &replicas).await?;
        broker.queues().forget_erased();

        let latest = broker.image();
        for replica in replicas {
            let handle = replica.handle;
            let streams = Arc::clone(broker.streams());
            if image.topic_by_id(&handle.id().topic).is_some_and(|it| it.config.is_store)
                && let Some(range) = latest.erasures.get(id).and_then(|it| it.range(handle.id()))
            {
                self.set_status("updating its index of streams");
                let done = run_blocking(move || streams.forget_erased(&handle, range)).await;
                done.map_err(|it| it.to_string())?.map_err(|it| it.to_string())?;
            }
        }

        if self.cleared != Some((id, round.placement)) {
            erasing.clear_journal().await?;
            self.cleared = Some((id, round.placement));
        }

        self.set_status("starting the next search");
        self.report(ErasureChange::Done { node: broker.node(), round, now: broker.cluster_time() })
            .await
    }

    async fn report(&self, change: ErasureChange) -> Result<(), String> {
        let deadline = Deadline::after(self.broker.clock(), calls::WAIT_MAX);
        let done =
            self.broker.node.metadata.propose(Command::ChangeErasure(change), deadline).await;
        done.map(drop).map_err(|it| format!("cannot report its progress: {it}"))
    }

    fn set_status(&self, status: &str) {
        status.clone_into(&mut self.broker.inner.hosting.erasing.status.lock());
    }

    /// Writes this node's part of the receipt to its audit log.
    fn audit(&self, erasure: &Erasure) {
        let Erasure { id, requested_by, ticket, topics, findings, .. } = erasure;
        tracing::info!(erasure = id, "an erasure is complete");
        let Some(recorder) = self.broker.audit().recorder() else { return };

        let own = findings.iter().filter(|it| it.node == self.broker.node()).filter_map(|it| {
            let name = &topics.get(&it.partition.topic)?.name;
            let index = it.partition.index;
            let range = it
                .range
                .map(|(first, last)| format!(" offsets={first}-{last}"))
                .unwrap_or_default();
            Some(format!(
                "{name}/{index} records={}{range} undecodable={}",
                it.records, it.undecodable
            ))
        });

        let mut lines: Vec<_> = own.collect();
        if lines.is_empty() {
            lines.push("nothing found".to_owned());
        }
        for part in lines.chunks(AUDITED_MAX) {
            recorder.add(Record {
                operation: Some("CompleteErasure".to_owned()),
                detail: Some(format!("erasure {id} of {requested_by}: {}", part.join("; "))),
                ticket: ticket.clone(),
                ..recorder.describe(None, Kind::Admin, Outcome::Ok)
            });
        }
    }
}
