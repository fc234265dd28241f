//! The task that does this node's part in each round of an erasure.

use std::sync::Arc;
use std::time::Duration;

use quipu_metadata::erasures::{ErasureChange, rounds};
use quipu_metadata::{Command, Image};
use quipu_node::{Node, Payload, calls};
use quipu_runtime::{Deadline, LogLimiter, OnExit, run_blocking};
use quipu_types::PartitionId;
use quipu_types::erasure::Erasure;

use crate::service::{ErasureEnv, ErasureService};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The pause after a failed attempt is as long as the attempt, within these bounds.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
/// Findings per command.
const REPORTED_MAX: usize = 1_000;

impl ErasureService {
    /// Starts the task, and serves the calls of other nodes.
    #[must_use]
    pub fn start(node: &Arc<Node>, env: ErasureEnv) -> Arc<Self> {
        let service = Arc::new(Self { node: Arc::clone(node), env });
        serve_peers(&service);

        let task =
            Task { service: Arc::clone(&service), cleared: None, log: LogLimiter::default() };
        node.tasks.spawn("erasure", OnExit::StopNode, task.run());
        service
    }
}

fn serve_peers(service: &Arc<ErasureService>) {
    // The node owns the handlers, so a strong reference would form a cycle.
    let weak = Arc::downgrade(service);
    let upgrade = move || weak.upgrade().ok_or("the node is shutting down");
    let for_status = upgrade.clone();

    service.node.on_call(calls::ERASURE_STATUS, move |_, _| {
        let service = for_status();
        async move { Ok(service?.status().into()) }
    });

    service.node.on_call(calls::STREAM_HEAD, move |node, payload| {
        let deadline = Deadline::after(&node.clock, calls::WAIT_MAX);
        let service = upgrade();
        async move {
            let (id, name): (PartitionId, String) =
                Payload::decode(payload).ok_or("payload is not a stream")?;
            Ok(service?.live_head(id, &name, deadline).await?.encode())
        }
    });
}

struct Task {
    service: Arc<ErasureService>,
    /// The erasure and the placement for which the journal was cleared. Old records enter the
    /// journal again only when something moves.
    cleared: Option<(u64, u32)>,
    log: LogLimiter,
}

impl Task {
    async fn run(mut self) {
        let mut images = self.service.node.metadata.watch();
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
            let image = self.service.node.image();
            let begun = self.service.node.clock.monotonic();
            let Some(erasure) = image.erasures.get(id) else { return };
            if erasure.is_complete() {
                tracing::info!(erasure = id, "an erasure is complete");
                (self.service.env.on_complete)(erasure);
                return;
            }

            let mut pause = POLL_INTERVAL;
            if rounds::awaited(&image).contains(&self.service.node.id)
                && let Err(why) = Box::pin(self.round(&image, erasure)).await
            {
                if let Some(suppressed) = self.log.admit(&self.service.node.clock) {
                    tracing::warn!(erasure = id, why, suppressed, "an erasure waits for this node");
                }
                self.set_status(&why);
                pause = (self.service.node.clock.monotonic() - begun).clamp(RETRY_MIN, RETRY_MAX);
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn round(&mut self, image: &Image, erasure: &Arc<Erasure>) -> Result<(), String> {
        let service = &self.service;
        let id = erasure.id;
        let erasing = &service.env.hosting.erasing;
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
        service.env.queues.forget_erased();

        let latest = service.node.image();
        for replica in replicas {
            let handle = replica.handle;
            let streams = Arc::clone(&service.env.streams);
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
        let now = service.node.cluster_time();
        self.report(ErasureChange::Done { node: service.node.id, round, now }).await
    }

    async fn report(&self, change: ErasureChange) -> Result<(), String> {
        let deadline = Deadline::after(&self.service.node.clock, calls::WAIT_MAX);
        let done =
            self.service.node.metadata.propose(Command::ChangeErasure(change), deadline).await;
        done.map(drop).map_err(|it| format!("cannot report its progress: {it}"))
    }

    fn set_status(&self, status: &str) {
        status.clone_into(&mut self.service.env.hosting.erasing.status.lock());
    }
}
