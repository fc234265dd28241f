//! Sends heartbeats from the background thread while the membership task cannot run, because the
//! application blocks the threads of its runtime.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use quipu_proto::v1;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, timeout};

use crate::consumer::config::Config;
use crate::tasks::{Task, spawn_on};

/// The stand-in for the membership task on one stream. Dropping it stops it.
pub(super) struct StandIn {
    /// The member epoch of the last request that the member sent itself. Each request notifies the
    /// stand-in's task, even if the epoch is unchanged, which restarts that task's timer.
    epoch: watch::Sender<u64>,
    /// The number of the stand-in's heartbeats whose responses the member has not read yet.
    unanswered: Arc<AtomicU32>,
    _task: Task,
}

impl StandIn {
    pub(super) fn start(
        runtime: &Runtime,
        config: Arc<Config>,
        queue: mpsc::WeakSender<v1::JoinRequest>,
    ) -> Self {
        let (epoch, epochs) = watch::channel(0);
        let unanswered = Arc::<AtomicU32>::default();
        let task = spawn_on(runtime, run(config, queue, epochs, Arc::clone(&unanswered)));
        Self { epoch, unanswered, _task: task }
    }

    /// Records that the member itself has sent a request.
    pub(super) fn note_sent(&self, epoch: u64) {
        self.epoch.send_replace(epoch);
    }

    /// Returns true, and decrements `unanswered`, if the response that just arrived is for a
    /// heartbeat of the stand-in. That heartbeat may be old, so its response must not count as the
    /// acknowledgement of a later heartbeat of the member.
    pub(super) fn claim_response(&self) -> bool {
        // Only this function decrements, so the count cannot reach zero in between.
        let is_waiting = self.unanswered.load(Ordering::Relaxed) > 0;
        if is_waiting {
            self.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
        is_waiting
    }
}

/// Sends a heartbeat whenever the member has sent nothing for half a session timeout. It does so
/// only until the processing timeout, so that a process that hangs loses its partitions.
async fn run(
    config: Arc<Config>,
    queue: mpsc::WeakSender<v1::JoinRequest>,
    mut epochs: watch::Receiver<u64>,
    unanswered: Arc<AtomicU32>,
) {
    // A member that can run sends a heartbeat at least three times per session timeout, so this
    // interval elapses only if the member is blocked.
    let interval = config.session_timeout / 2;
    let mut member_sent_at = Instant::now();
    loop {
        match timeout(interval, epochs.changed()).await {
            // The member has sent a request itself.
            Ok(Ok(())) => member_sent_at = Instant::now(),
            // The stand-in was dropped.
            Ok(Err(_)) => return,
            // The member has been silent for the whole interval.
            Err(_) if member_sent_at.elapsed() < config.processing_timeout + interval => {
                let Some(queue) = queue.upgrade() else { return };
                if let Ok(slot) = queue.try_reserve() {
                    unanswered.fetch_add(1, Ordering::Relaxed);
                    slot.send(v1::JoinRequest { epoch: *epochs.borrow(), ..Default::default() });
                };
            }
            Err(_) => {
                tracing::warn!(
                    group = %config.group,
                    "the runtime has been blocked or suspended for longer than the processing \
                     timeout of {} s; no more heartbeats are sent until it resumes",
                    config.processing_timeout.as_secs()
                );
                if epochs.changed().await.is_err() {
                    return;
                }
                member_sent_at = Instant::now();
            }
        }
    }
}
