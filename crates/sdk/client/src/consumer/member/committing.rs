//! Offset commits. One request is in flight at a time, and changes in the meantime go into the next
//! request.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use quipu_proto::v1;
use quipu_types::{ErrorCode, NodeId, Retry};
use tokio::time::Instant;

use super::Member;
use super::assignment::Assignment;
use crate::backoff::IMMEDIATE_REDIRECTS_MAX;
use crate::call::Target;
use crate::consumer::table::{Commit, Dirty};
use crate::consumer::{Rebalance, letters};
use crate::error::AckError;
use crate::position::NO_LEADER_EPOCH;
use crate::shared::Shared;
use crate::tasks::spawn_on;
use crate::{Error, Result, backoff};

/// A commit is retried if the coordinator is silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// A request's commits and its result.
pub(super) struct FinishedCommit {
    commits: Vec<Commit>,
    /// The response, and the address that sent it.
    result: Result<(v1::CommitOffsetsResponse, String)>,
}

pub(super) struct Committing {
    in_flight: Option<BoxFuture<'static, FinishedCommit>>,
    /// The node of the latest request, unless it went to any node.
    sent_to: Option<NodeId>,
    next_regular_at: Instant,
    not_before: Instant,
    failures: u32,
    /// The sequence number of the last commit attempt. An attempt that timed out may still reach
    /// the coordinator. The coordinator uses the number to reject that attempt if it has already
    /// accepted a later one.
    sequence: u64,
    /// The node to send commits to after a redirect, if it differs from the node of the membership
    /// stream.
    redirected_to: Option<NodeId>,
    pub(super) assignment: Assignment,
}

impl Committing {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            in_flight: None,
            sent_to: None,
            next_regular_at: now,
            not_before: now,
            failures: 0,
            sequence: 0,
            redirected_to: None,
            assignment: Assignment::default(),
        }
    }

    /// Resolves when the request in flight completes. Never resolves if there is none.
    pub(super) async fn done(&mut self) -> FinishedCommit {
        match &mut self.in_flight {
            Some(request) => {
                let done = request.await;
                self.in_flight = None;
                done
            }
            None => std::future::pending().await,
        }
    }

    /// Drops the request in flight and the assignment, because the membership has ended.
    pub(super) fn forget(&mut self) {
        self.in_flight = None;
        self.assignment = Assignment::default();
    }

    /// Abandons a request that waits at a former coordinator, so that it is sent again.
    pub(super) fn follow_coordinator(&mut self, coordinator: NodeId) {
        if self.in_flight.is_some() && self.sent_to.is_some_and(|node| node != coordinator) {
            self.in_flight = None;
            self.redirected_to = Some(coordinator);
            self.end_interval();
        }
    }

    /// Makes the next regular commit due immediately.
    pub(super) fn end_interval(&mut self) {
        self.next_regular_at = Instant::now();
    }

    /// Whether a request is in flight that does not follow a failure.
    pub(super) fn is_in_first_attempt(&self) -> bool {
        self.in_flight.is_some() && self.failures == 0
    }

    pub(super) fn is_idle(&self) -> bool {
        self.in_flight.is_none()
    }
}

impl Member {
    /// Sends a commit request if one is due.
    pub(super) fn commit_if_due(&mut self, now: Instant) {
        if !self.may_commit() || now < self.committing.not_before {
            return;
        }

        let is_regular = now >= self.committing.next_regular_at;
        if is_regular {
            self.committing.next_regular_at = now + self.config.commit_interval;
        }
        let is_due = match self.table.dirty(now) {
            Dirty::Clean => false,
            Dirty::Later => is_regular || self.is_last_commit(now),
            Dirty::Now => true,
        };
        if is_due {
            self.start_commit(now);
        }
    }

    fn start_commit(&mut self, now: Instant) {
        let commits = self.table.commits(now);
        // A deliberate defect, which the simulator must detect.
        #[cfg(feature = "sim")]
        if quipu_failpoint::is_planted("plant.client.acked-before-commit") {
            commits.iter().for_each(|commit| self.table.record_commit(commit));
        }

        self.committing.sequence += 1;
        let request = self.commit_request(&commits);
        // After a failure, send to any node, which redirects to the current coordinator.
        let coordinator = if self.committing.failures == 0 { self.coordinator } else { None };
        let target = self.committing.redirected_to.or(coordinator);
        self.committing.sent_to = target;

        let mut sending: BoxFuture<'static, FinishedCommit> =
            Box::pin(send(self.client.clone(), target, request, commits));
        // Handlers that block this thread may leave it too little time for a whole call, so the call
        // runs on the background thread.
        if let Some(runtime) = self.client.channels.background() {
            let mut task = spawn_on(runtime, sending);
            sending = Box::pin(async move {
                task.result().await.expect("the background runtime is never shut down")
            });
        }
        self.committing.in_flight = Some(sending);
    }

    fn may_commit(&self) -> bool {
        self.committing.is_idle() && self.session.is_member() && !self.config.is_transactional
    }

    /// The next time at which a commit may be due.
    pub(super) fn next_commit(&self, now: Instant) -> Option<Instant> {
        if !self.may_commit() {
            return None;
        }
        let not_before = self.committing.not_before;
        match self.table.dirty(now) {
            Dirty::Clean => None,
            Dirty::Later => Some(self.committing.next_regular_at.max(not_before)),
            Dirty::Now => Some(not_before),
        }
    }

    fn commit_metadata(&self, commit: &Commit) -> String {
        let view = self.client.view.load();
        let scope = || letters::scope(&view.cluster_id, commit.id.topic, commit.position);
        format!("{}{}", commit.crashes.text(), commit.letters.text(scope))
    }

    pub(super) fn commit_request(&self, commits: &[Commit]) -> v1::CommitOffsetsRequest {
        let offsets = commits.iter().map(|commit| v1::CommitOffset {
            topic_id: commit.id.topic.to_bytes().to_vec().into(),
            partition: commit.id.index.get(),
            offset: commit.position,
            leader_epoch: NO_LEADER_EPOCH,
            metadata: self.commit_metadata(commit),
        });
        v1::CommitOffsetsRequest {
            group: self.config.group.to_string(),
            member_id: self.member_id.clone(),
            epoch: self.session.epoch(),
            offsets: offsets.collect(),
            timeout_ms: 0,
            sequence: self.committing.sequence,
            only_forward: false,
        }
    }

    pub(super) fn on_committed(&mut self, FinishedCommit { commits, result }: FinishedCommit) {
        let now = Instant::now();
        let (response, from) = match result {
            Ok((response, from)) => (response, from),
            Err(error) => return self.on_commit_failed(now, &commits, error),
        };
        self.committing.failures = 0;

        let mut lost_partitions = Vec::new();
        let mut results = response.results.into_iter();
        for commit in &commits {
            let Some(result) = results.next() else {
                self.committing.not_before = now + self.config.commit_interval;
                continue;
            };
            let Some(error) = result.error else {
                self.table.record_commit(commit);
                continue;
            };

            let error = Error::from_proto(error, &from);
            match (error.code(), error.retry()) {
                (Some(ErrorCode::StaleMemberEpoch | ErrorCode::UnknownMember), _) => {
                    if let Some(name) = self.table.lose(commit.id, &AckError::AssignmentLost) {
                        lost_partitions.push(name);
                    }
                }
                (_, Retry::Never) => self.table.record_rejection(commit, &AckError::Failed(error)),
                (_, Retry::After(_) | Retry::At(_)) => {
                    self.committing.not_before = now + backoff::pause(1, Duration::ZERO);
                }
            }
        }

        self.config.notify_rebalance(Rebalance::Lost(lost_partitions));
    }

    fn on_commit_failed(&mut self, now: Instant, commits: &[Commit], error: Error) {
        let code = error.code();
        tracing::debug!(group = %self.config.group, %error, "commit positions");
        if matches!(code, Some(ErrorCode::UnknownMember | ErrorCode::StaleMemberEpoch)) {
            self.lose_membership(&AckError::AssignmentLost, &error.to_string());
            self.session.retire();
            self.session.retry_at(now);
            return;
        }

        let committing = &mut self.committing;
        committing.failures += 1;
        committing.redirected_to = None;
        let pause = backoff::pause(committing.failures, Duration::ZERO);
        match error.retry() {
            Retry::At(node) => {
                committing.not_before =
                    if committing.failures <= IMMEDIATE_REDIRECTS_MAX { now } else { now + pause };
                self.committing.redirected_to = self.node_if_known(node);
            }
            Retry::After(at_least) => {
                committing.not_before = now + backoff::pause(committing.failures, at_least);
            }
            // Retry after a pause in two cases. A transport error has no code and no retry advice.
            // `STALE_COMMIT`, which is normally the response to an abandoned attempt, rejects only
            // that attempt and not its positions; the next attempt has a higher sequence number.
            Retry::Never if matches!(code, None | Some(ErrorCode::StaleCommit)) => {
                committing.not_before = now + pause;
            }
            Retry::Never => {
                committing.not_before = now + self.config.commit_interval;
                let why = AckError::Failed(error);
                for commit in commits {
                    self.table.record_rejection(commit, &why);
                }
            }
        }
    }
}

async fn send(
    client: Arc<Shared>,
    target: Option<NodeId>,
    request: v1::CommitOffsetsRequest,
    commits: Vec<Commit>,
) -> FinishedCommit {
    let target = target.map_or(Target::Any, Target::Node);
    let result = client.once_unless_silent(target, SILENCE_MAX, request).await;
    FinishedCommit { commits, result }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_commit_is_abandoned_only_for_another_coordinator() {
        let mut committing = Committing::new(Instant::now());
        committing.in_flight = Some(Box::pin(std::future::pending::<FinishedCommit>()));
        committing.sent_to = Some(NodeId::new(1));
        committing.follow_coordinator(NodeId::new(1));
        assert!(!committing.is_idle());
        committing.follow_coordinator(NodeId::new(2));
        assert!(committing.is_idle());
    }
}
