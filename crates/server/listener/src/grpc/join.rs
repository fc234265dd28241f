//! The `Join` stream of a consumer group member, from its first request to its last response.

use std::collections::BTreeMap;
use std::iter;
use std::net::SocketAddr;

use quipu_broker::caller::Member;
use quipu_connections::ConnectionHandle;
use quipu_groups::{
    Assignment, Assignor, GroupError, Heartbeat, Held, JoinCommand, Leaving, Subscription,
    TopicSelection,
};
use quipu_proto::v1;
use quipu_runtime::OnExit;
use quipu_types::limits;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, Streaming};

use super::context::Context;
use super::groups::{by_topic, error_response, partitions};
use super::refusal::Refusal;
use crate::metrics::StreamCount;
use crate::spans::CompletedRequest;

const API: &str = "join";
/// Maximum number of responses queued for a client that is not reading.
const ANSWERS_MAX: usize = 16;

type Answers = mpsc::Sender<Result<v1::JoinResponse, Status>>;

/// Runs a member's stream in its own task, which ends with the stream.
pub(super) fn start(
    context: &Context,
    request: Request<Streaming<v1::JoinRequest>>,
) -> ReceiverStream<Result<v1::JoinResponse, Status>> {
    let (answers, receiver) = mpsc::channel(ANSWERS_MAX);
    let host = request.remote_addr().map(|address: SocketAddr| address.ip().to_string());
    let connection = request.extensions().get::<ConnectionHandle>().cloned();
    let requests = request.into_inner();
    let stopping = context.tasks.token();
    let context = context.clone();

    context.tasks.clone().spawn_graceful(API, OnExit::Log, async move {
        let _count = StreamCount::new(API);
        let host = host.unwrap_or_default();
        let answering = answers.clone();
        let stream = MemberStream { context, connection, requests, answers: answering, stopping };
        // Send errors are ignored, because a disconnected client needs no final response.
        match stream.run(host).await {
            Ok(()) => {}
            Err(End::Refused(refusal)) => drop(answers.send(Ok(error_response(&refusal))).await),
            Err(End::Failed(error)) => drop(answers.send(Ok(error_response(&error))).await),
        }
    });
    ReceiverStream::new(receiver)
}

/// Why a stream ends with an error.
#[derive(Debug, thiserror::Error)]
pub(super) enum End {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Failed(#[from] GroupError),
}

struct MemberStream {
    context: Context,
    connection: Option<ConnectionHandle>,
    requests: Streaming<v1::JoinRequest>,
    answers: Answers,
    stopping: CancellationToken,
}

impl MemberStream {
    async fn run(mut self, host: String) -> Result<(), End> {
        let first = tokio::select! {
            () = self.stopping.cancelled() => None,
            error = self.context.caller.ended() => return Err(Refusal::from(error).into()),
            first = self.requests.message() => first.unwrap_or_default(),
        };
        let Some(first) = first else { return Ok(()) };

        let begun = self.context.caller.clock().monotonic();
        let command = command(first, host)?;
        let joined = self.context.caller.join_group(command).await;

        let took = self.context.caller.clock().monotonic().saturating_sub(begun);
        let code = joined.as_ref().err().map(quipu_broker::OperationError::code);
        let answered = CompletedRequest { api: API, code, took, traceparent: "", records: None };
        self.context.answered(answered, iter::empty());

        let mut membership = joined?;
        let ended = self.serve(&mut membership).await;
        if self.connection.as_ref().is_some_and(ConnectionHandle::is_closed_by_client) {
            membership.client_left();
        }
        ended
    }

    async fn serve(&mut self, membership: &mut Member) -> Result<(), End> {
        loop {
            // Assignment updates take priority over requests, so that the first response of a
            // stream is an assignment. Every response carries the epoch of the last assignment
            // sent, and there is no such epoch before the first assignment.
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return Ok(()),
                () = self.answers.closed() => return Ok(()),
                assignment = membership.next_assignment() => {
                    let assignment = assignment?;
                    let name = |topic: &quipu_types::TopicId| {
                        let found = self.context.caller.broker().topic_name(topic);
                        found.map(|name| name.to_string()).unwrap_or_default()
                    };
                    let assignment = message(&assignment, name);
                    self.send_response(membership, Some(assignment)).await;
                }
                request = self.requests.message() => {
                    let Ok(Some(request)) = request else { return Ok(()) };
                    if !membership.beat(heartbeat(request)?).await? {
                        self.send_response(membership, None).await;
                        return Ok(());
                    }
                    self.send_response(membership, None).await;
                }
            }
        }
    }

    async fn send_response(&self, membership: &Member, assignment: Option<v1::Assignment>) {
        let interval = membership.heartbeat_interval().as_millis();
        let response = v1::JoinResponse {
            epoch: membership.epoch(),
            heartbeat_interval_ms: u32::try_from(interval).unwrap_or(u32::MAX),
            assignment,
            error: None,
        };
        // If the client has disconnected, the next iteration of the loop detects that.
        let _ = self.answers.send(Ok(response)).await;
    }
}

fn message(
    assignment: &Assignment,
    name: impl Fn(&quipu_types::TopicId) -> String,
) -> v1::Assignment {
    v1::Assignment {
        assigned: by_topic(&assignment.assigned, &name),
        revoking: by_topic(&assignment.revoking, &name),
    }
}

pub(super) fn command(request: v1::JoinRequest, host: String) -> Result<JoinCommand, End> {
    let missing =
        || Refusal::malformed("subscription", "the first request must include a subscription");
    let requested = request.subscription.ok_or_else(missing)?;
    let instance = (!requested.instance_id.is_empty()).then_some(requested.instance_id);
    let subscription = Subscription {
        wanted: TopicSelection::new(&requested.topics, &requested.patterns)?,
        assignor: assignor(requested.assignor)?,
        client: bounded(requested.client, "subscription.client")?,
        host,
        instance,
        session_timeout_ms: requested.session_timeout_ms,
        processing_timeout_ms: requested.processing_timeout_ms,
    };

    Ok(JoinCommand {
        group: request.group,
        member: request.member_id,
        epoch: request.epoch,
        subscription,
        held: held(request.held.as_ref())?,
    })
}

/// Rejects a free-form string that is longer than the maximum length of a group name.
fn bounded(text: String, field: &str) -> Result<String, Refusal> {
    super::validate::at_most(text.len(), limits::GROUP_NAME_BYTES_MAX, field)?;
    Ok(text)
}

pub(super) fn heartbeat(request: v1::JoinRequest) -> Result<Heartbeat, End> {
    let wanted = match &request.subscription {
        Some(requested) => Some(TopicSelection::new(&requested.topics, &requested.patterns)?),
        None => None,
    };
    let held = match &request.held {
        Some(_) => Some(held(request.held.as_ref())?),
        None => None,
    };
    Ok(Heartbeat { epoch: request.epoch, wanted, held, leaving: leaving(request.leaving)? })
}

fn held(held: Option<&v1::HeldPartitions>) -> Result<Held, Refusal> {
    let mut topics: Held = BTreeMap::new();
    if let Some(held) = held {
        // One member may own every partition in the cluster.
        let limit = usize::try_from(limits::CLUSTER_PARTITIONS_MAX).unwrap_or(usize::MAX);
        for partition in partitions(&held.partitions, "held.partitions", limit)? {
            topics.entry(partition.topic).or_default().push(partition.index.get());
        }
    }
    Ok(topics)
}

fn assignor(found: i32) -> Result<Assignor, Refusal> {
    match v1::Assignor::try_from(found) {
        Ok(v1::Assignor::Unspecified | v1::Assignor::Uniform) => Ok(Assignor::Uniform),
        Ok(v1::Assignor::Range) => Ok(Assignor::Range),
        Err(_) => {
            let reason = format!("{found} is unknown; use 1 (uniform), 2 (range)");
            Err(Refusal::malformed("subscription.assignor", reason))
        }
    }
}

fn leaving(found: i32) -> Result<Option<Leaving>, Refusal> {
    match v1::Leaving::try_from(found) {
        Ok(v1::Leaving::Unspecified) => Ok(None),
        Ok(v1::Leaving::Now) => Ok(Some(Leaving::Now)),
        Ok(v1::Leaving::Temporarily) => Ok(Some(Leaving::Temporarily)),
        Ok(v1::Leaving::Stuck) => Ok(Some(Leaving::Stuck)),
        Err(_) => {
            let reason = format!("{found} is unknown; use 0 to 3");
            Err(Refusal::malformed("leaving", reason))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_enum_values_are_refused() {
        assert_eq!(assignor(0), Ok(Assignor::Uniform));
        assert_eq!(assignor(2), Ok(Assignor::Range));
        let refused = assignor(3).expect_err("unknown").to_string();
        assert_eq!(refused, "subscription.assignor: 3 is unknown; use 1 (uniform), 2 (range)");
        assert_eq!(leaving(0), Ok(None));
        let refused = leaving(-1).expect_err("unknown").to_string();
        assert_eq!(refused, "leaving: -1 is unknown; use 0 to 3");
    }
}
