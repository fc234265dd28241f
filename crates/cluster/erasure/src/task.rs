//! The task that does this node's part in each round of an erasure.

use std::sync::Arc;
use std::time::Duration;

use quipu_hosting::Searched;
use quipu_indexes::Kind;
use quipu_metadata::erasures::{ErasureChange, rounds};
use quipu_metadata::{COMMIT_TIMEOUT, Command, Image};
use quipu_node::{Node, Payload, calls};
use quipu_runtime::{Deadline, LogLimiter, OnExit};
use quipu_types::PartitionId;
use quipu_types::erasure::Erasure;

use crate::archive::ArchiveSize;
use crate::service::{ErasureEnv, ErasureService, POLL_INTERVAL};

/// The pause after a failed attempt is as long as the attempt, within these bounds.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);
const FINDINGS_PER_COMMAND_MAX: usize = 1_000;

impl ErasureService {
    /// Starts the task, and serves the calls of other nodes.
    #[must_use]
    pub fn start(node: &Arc<Node>, env: ErasureEnv) -> Arc<Self> {
        let service =
            Arc::new(Self { node: Arc::clone(node), env, archive_failure: <_>::default() });
        serve_peers(&service);

        let task = Task {
            service: Arc::clone(&service),
            journal_cleared_for: None,
            log: LogLimiter::default(),
        };
        node.tasks.spawn("erasure", OnExit::StopNode, task.run());
        service
    }
}

fn serve_peers(service: &Arc<ErasureService>) {
    // The node owns the handlers, so a strong reference would form a cycle.
    let weak = Arc::downgrade(service);
    let upgrade = move || weak.upgrade().ok_or("the node is shutting down");
    let upgrade_for_status = upgrade.clone();

    service.node.on_call(calls::ERASURE_STATUS, move |_, _| {
        let service = upgrade_for_status();
        async move { Ok(service?.status().into()) }
    });

    service.node.on_call(calls::ARCHIVE_SIZE, |node, payload| async move {
        let partition: PartitionId =
            Payload::decode(payload).ok_or("payload is not a partition")?;
        Ok(ArchiveSize::of(&node, partition)?.encode())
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
    /// The erasure and the placement of replicas for which this node last cleared its journal. Old
    /// records enter the journal again only when something moves, so later rounds with the same
    /// placement need not clear it.
    journal_cleared_for: Option<ErasurePlacement>,
    log: LogLimiter,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct ErasurePlacement {
    erasure_id: u64,
    placement: u32,
}

impl Task {
    async fn run(mut self) {
        let mut images = self.service.node.metadata.watch();
        loop {
            self.service.set_status("starting");
            let open_id = images.borrow_and_update().erasures.open().map(|erasure| erasure.id);
            if let Some(id) = open_id {
                let service = Arc::clone(&self.service);
                let cleaning = Box::pin(service.clean_archives(id));
                futures::future::join(Box::pin(self.complete(id)), cleaning).await;
            } else if images.changed().await.is_err() {
                // The node is stopping, and a return would count as a failure of this task.
                std::future::pending::<()>().await;
            }
        }
    }

    /// Takes part in the rounds of an erasure until the erasure is complete.
    async fn complete(&mut self, id: u64) {
        loop {
            let image = self.service.node.image();
            let started_at = self.service.node.clock.monotonic();
            let Some(erasure) = image.erasures.get(id) else { return };
            if erasure.is_complete() {
                tracing::info!(erasure = id, "an erasure is complete");
                (self.service.env.on_complete)(erasure);
                return;
            }

            let mut pause = POLL_INTERVAL;
            if rounds::awaited(&image).contains(&self.service.node.id)
                && let Err(why) = Box::pin(self.run_round(&image, erasure)).await
            {
                if let Some(suppressed) = self.log.admit(&self.service.node.clock) {
                    tracing::warn!(erasure = id, why, suppressed, "an erasure waits for this node");
                }
                self.service.set_status(&why);
                pause =
                    (self.service.node.clock.monotonic() - started_at).clamp(RETRY_MIN, RETRY_MAX);
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn run_round(&mut self, image: &Image, erasure: &Arc<Erasure>) -> Result<(), String> {
        let service = &self.service;
        let id = erasure.id;
        let erasing = &service.env.hosting.erasing;
        let round = rounds::current(image).ok_or("a partition or a replica is moving")?;

        let replicas = erasing.search(image, erasure).await?;
        self.report_findings(id, &replicas).await?;

        erasing.erase(erasure, &replicas).await?;
        service.env.queues.forget_erased();

        let placement = ErasurePlacement { erasure_id: id, placement: round.placement };
        if self.journal_cleared_for != Some(placement) {
            erasing.clear_journal().await?;
            self.journal_cleared_for = Some(placement);
        }

        // This can take hours, and queues cache batches from the archive meanwhile.
        Box::pin(service.wait_for_archive(erasure, round, &replicas)).await?;
        service.env.queues.forget_erased();
        self.update_indexes(image, id, replicas).await?;

        self.service.set_status("starting the next search");
        let now = service.node.cluster_time();
        self.report(ErasureChange::Done { node: service.node.id, round, now }).await
    }

    async fn report_findings(&self, id: u64, replicas: &[Searched]) -> Result<(), String> {
        let findings: Vec<_> = replicas
            .iter()
            .map(|replica| replica.finding)
            .filter(|finding| !finding.is_empty())
            .collect();
        for part in findings.chunks(FINDINGS_PER_COMMAND_MAX) {
            self.report(ErasureChange::Found { id, findings: part.to_vec() }).await?;
        }
        Ok(())
    }

    /// Removes the erased records from the indexes.
    async fn update_indexes(
        &self,
        image: &Image,
        id: u64,
        replicas: Vec<Searched>,
    ) -> Result<(), String> {
        // `image` was taken before this round's findings were stored. Read the erasure from the
        // latest image, so that its ranges include them.
        let latest_image = self.service.node.image();
        let Some(erasure) = latest_image.erasures.get(id) else { return Ok(()) };

        for replica in replicas {
            let partition = replica.handle.id();
            let Some(topic) = image.topic_by_id(&partition.topic) else { continue };

            let kinds: Vec<Kind> = Kind::of(topic).collect();
            for kind in kinds {
                self.service.set_status("updating its indexes");
                let updating =
                    self.service.env.indexes.forget_erased(kind, &replica.handle, erasure);
                Box::pin(updating).await.map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }

    async fn report(&self, change: ErasureChange) -> Result<(), String> {
        let deadline = Deadline::after(&self.service.node.clock, COMMIT_TIMEOUT);
        match self.service.node.metadata.propose(Command::ChangeErasure(change), deadline).await {
            Ok(_) => Ok(()),
            Err(error) => Err(format!("cannot report its progress: {error}")),
        }
    }
}
