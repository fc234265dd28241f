//! `Groups.Join`: the stream of one member.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use quipu_group_state::{Assignment, Command, Confirmation, GroupEpoch, Leave, LeaveReason};
use quipu_proto::v1;
use quipu_types::TopicId;
use tokio::time::Instant;
use tonic::{Status, Streaming};

use crate::members::{MemberKey, Session, unknown_member};
use crate::refusal::Result;
use crate::state::{Shared, State};
use crate::topics::parse_id;

/// Maximum interval between a member's heartbeats. As on a node, the interval is a tenth of the
/// session timeout, up to this limit.
const HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(3);

pub(crate) fn serve(
    shared: Arc<Shared>,
    requests: Streaming<v1::JoinRequest>,
) -> BoxStream<'static, std::result::Result<v1::JoinResponse, Status>> {
    let stream = MemberStream { shared, requests, membership: None };
    let responses = stream::unfold(Some(stream), |stream| async move {
        let mut stream = stream?;
        match stream.next().await {
            Ok(Some(response)) => Some((Ok(response), Some(stream))),
            Ok(None) => None,
            // An error is the last response of the stream.
            Err(refusal) => {
                let response =
                    v1::JoinResponse { error: Some(refusal.into()), ..Default::default() };
                Some((Ok(response), None))
            }
        }
    });
    responses.boxed()
}

struct MemberStream {
    shared: Arc<Shared>,
    requests: Streaming<v1::JoinRequest>,
    /// `None` before the first request.
    membership: Option<Membership>,
}

struct Membership {
    key: MemberKey,
    /// The session as this stream opened it.
    initial_session: Session,
    held: BTreeMap<TopicId, Vec<u32>>,
    last_sent: Option<Assignment>,
    has_left: bool,
}

impl MemberStream {
    /// The next response, or `None` at the end of the stream.
    async fn next(&mut self) -> Result<Option<v1::JoinResponse>> {
        let Self { shared, requests, membership } = self;
        if membership.is_none() {
            let Ok(Some(first)) = requests.message().await else { return Ok(None) };
            *membership = Some(shared.change(|state| Membership::open(state, &first))?);
        }
        let Some(membership) = membership.as_mut().filter(|it| !it.has_left) else {
            return Ok(None);
        };

        let mut changes = shared.changes();
        loop {
            if let Some(assignment) = shared.read(|state| membership.take_new_assignment(state))? {
                return Ok(Some(membership.response(Some(assignment))));
            }
            tokio::select! {
                biased;
                request = requests.message() => {
                    let Ok(Some(request)) = request else { return Ok(None) };
                    shared.change(|state| membership.heartbeat(state, &request))?;
                    return Ok(Some(membership.response(None)));
                }
                _ = changes.changed() => {}
            }
        }
    }
}

/// The member stays in its group until its session times out.
impl Drop for MemberStream {
    fn drop(&mut self) {
        let Some(membership) = &self.membership else { return };
        self.shared.change(|state| {
            if let Some(session) = membership.session(state) {
                session.stream = None;
            }
        });
    }
}

impl Membership {
    fn open(state: &mut State, request: &v1::JoinRequest) -> Result<Self> {
        let (key, initial_session) = state.members.open(&state.topics, request)?;
        let mut membership =
            Self { key, initial_session, held: BTreeMap::new(), last_sent: None, has_left: false };
        membership.heartbeat(state, request)?;
        Ok(membership)
    }

    /// The member's session, unless it has expired or another stream has taken it over.
    fn session<'a>(&self, state: &'a mut State) -> Option<&'a mut Session> {
        state
            .members
            .sessions
            .get_mut(&self.key)
            .filter(|it| it.stream == self.initial_session.stream)
    }

    fn heartbeat(&mut self, state: &mut State, request: &v1::JoinRequest) -> Result<()> {
        let session = self.session(state).ok_or_else(|| unknown_member(&self.key))?;
        session.last_heartbeat = Instant::now();

        let reason = match request.leaving() {
            v1::Leaving::Unspecified => return self.confirm(state, request),
            v1::Leaving::Now | v1::Leaving::Temporarily => LeaveReason::Asked,
            v1::Leaving::Stuck => LeaveReason::ProcessingTimeout,
        };
        let temporary = request.leaving() == v1::Leaving::Temporarily;
        let leave = Leave { member: self.key.member.clone(), reason, temporary, joined: None };

        self.has_left = true;
        state.members.leave(&state.topics, &self.key.group, leave)
    }

    /// Releases the revoked partitions that the member no longer holds.
    fn confirm(&mut self, state: &mut State, request: &v1::JoinRequest) -> Result<()> {
        if let Some(held) = &request.held {
            self.held.clear();
            for topic in &held.partitions {
                self.held.entry(parse_id(&topic.topic_id)?).or_default().extend(&topic.partitions);
            }
        }

        if state.members.assignment(&self.key)?.revoking.is_empty() {
            return Ok(());
        }

        let MemberKey { group, member } = self.key.clone();
        let epoch = GroupEpoch::new(request.epoch);
        let confirmations = vec![Confirmation { member, epoch, owned: self.held.clone() }];
        state.members.apply(Command::Confirm { group, confirmations }).map(drop)
    }

    /// The member's assignment, if it differs from the last one sent. It then counts as sent.
    fn take_new_assignment(&mut self, state: &State) -> Result<Option<v1::Assignment>> {
        let assignment = state.members.assignment(&self.key)?;
        if self.last_sent.as_ref() == Some(&assignment) {
            return Ok(None);
        }

        let assigned = state.topics.by_topic(&assignment.assigned);
        let revoking = state.topics.by_topic(&assignment.revoking);
        self.last_sent = Some(assignment);
        Ok(Some(v1::Assignment { assigned, revoking }))
    }

    fn response(&self, assignment: Option<v1::Assignment>) -> v1::JoinResponse {
        let interval = (self.initial_session.timeout / 10).min(HEARTBEAT_INTERVAL_MAX);
        v1::JoinResponse {
            epoch: self.last_sent.as_ref().map_or(0, |sent| sent.epoch.get()),
            heartbeat_interval_ms: u32::try_from(interval.as_millis()).unwrap_or(u32::MAX),
            assignment,
            error: None,
        }
    }
}
