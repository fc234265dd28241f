//! The `Join` stream of a consumer group member, from its first request to its last response.

use std::iter;
use std::net::SocketAddr;

use quipu_broker::caller::Member;
use quipu_connections::ConnectionHandle;
use quipu_groups::{
    Assignment, Assignor, GroupError, Heartbeat, HeartbeatOutcome, Held, JoinCommand, Leaving,
    Subscription, TopicSelection,
};
use quipu_proto::v1;
use quipu_runtime::OnExit;
use quipu_types::{TopicId, limits};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status, Streaming};

use super::context::Context;
use super::groups::{by_topic, error_response, parse_partitions};
use super::refusal::Refusal;
use crate::metrics::StreamCount;
use crate::spans::CompletedRequest;

const API: &str = "join";
/// Maximum number of responses queued for a client that is not reading.
const RESPONSES_MAX: usize = 16;

type ResponseSender = mpsc::Sender<Result<v1::JoinResponse, Status>>;

/// Runs a member's stream in its own task, which ends with the stream.
pub(super) fn start(
    context: &Context,
    request: Request<Streaming<v1::JoinRequest>>,
) -> ReceiverStream<Result<v1::JoinResponse, Status>> {
    let (responses, receiver) = mpsc::channel(RESPONSES_MAX);
    let host = request.remote_addr().map(|address: SocketAddr| address.ip().to_string());
    let connection = request.extensions().get::<ConnectionHandle>().cloned();
    let requests = request.into_inner();
    let stopping = context.tasks.token();
    let context = context.clone();

    context.tasks.clone().spawn_graceful(API, OnExit::Log, async move {
        let _count = StreamCount::new(API);
        let host = host.unwrap_or_default();
        let stream =
            MemberStream { context, connection, requests, responses: responses.clone(), stopping };
        let last_response = match stream.run(host).await {
            Ok(()) => return,
            Err(JoinError::Refused(refusal)) => error_response(&refusal),
            Err(JoinError::Failed(error)) => error_response(&error),
        };
        // This fails only if the client has disconnected, and then it needs no response.
        let _ = responses.send(Ok(last_response)).await;
    });
    ReceiverStream::new(receiver)
}

/// Why a stream ends with an error.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Failed(#[from] GroupError),
}

struct MemberStream {
    context: Context,
    connection: Option<ConnectionHandle>,
    requests: Streaming<v1::JoinRequest>,
    responses: ResponseSender,
    stopping: CancellationToken,
}

impl MemberStream {
    async fn run(mut self, host: String) -> Result<(), JoinError> {
        let received = tokio::select! {
            () = self.stopping.cancelled() => return Ok(()),
            error = self.context.caller.ended() => return Err(Refusal::from(error).into()),
            received = self.requests.message() => received,
        };
        // A stream that ends or breaks before its first request has no member to clean up.
        let Ok(Some(first_request)) = received else { return Ok(()) };

        let started_at = self.context.caller.clock().monotonic();
        let command = parse_command(first_request, host)?;
        let join_result = self.context.caller.join_group(command).await;

        let duration = self.context.elapsed_since(started_at);
        let code = join_result.as_ref().err().map(quipu_broker::OperationError::code);
        self.context.record_request(CompletedRequest::untraced(API, code, duration), iter::empty());

        let mut membership = join_result?;
        let result = self.serve(&mut membership).await;
        if self.connection.as_ref().is_some_and(ConnectionHandle::is_closed_by_client) {
            membership.client_left();
        }
        result
    }

    async fn serve(&mut self, membership: &mut Member) -> Result<(), JoinError> {
        loop {
            // Assignment updates take priority over requests, so that the first response of a
            // stream is an assignment. Every response carries the epoch of the last assignment
            // sent, and there is no such epoch before the first assignment.
            tokio::select! {
                biased;
                () = self.stopping.cancelled() => return Ok(()),
                () = self.responses.closed() => return Ok(()),
                assignment = membership.next_assignment() => {
                    let assignment = self.encode_assignment(&assignment?);
                    self.send_response(membership, Some(assignment)).await;
                }
                request = self.requests.message() => {
                    let Ok(Some(request)) = request else { return Ok(()) };
                    let outcome = membership.handle_heartbeat(parse_heartbeat(request)?).await?;
                    self.send_response(membership, None).await;
                    if outcome == HeartbeatOutcome::Left {
                        return Ok(());
                    }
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
        let _ = self.responses.send(Ok(response)).await;
    }

    fn encode_assignment(&self, assignment: &Assignment) -> v1::Assignment {
        let broker = self.context.caller.broker();
        let topic_name = |topic: &TopicId| {
            broker.topic_name(topic).map(|name| name.to_string()).unwrap_or_default()
        };
        v1::Assignment {
            assigned: by_topic(&assignment.assigned, topic_name),
            revoking: by_topic(&assignment.revoking, topic_name),
        }
    }
}

pub(super) fn parse_command(
    request: v1::JoinRequest,
    host: String,
) -> Result<JoinCommand, JoinError> {
    let Some(requested) = request.subscription else {
        let reason = "the first request must include a subscription";
        return Err(Refusal::malformed("subscription", reason).into());
    };
    let instance =
        if requested.instance_id.is_empty() { None } else { Some(requested.instance_id) };
    let subscription = Subscription {
        wanted: TopicSelection::new(&requested.topics, &requested.patterns)?,
        assignor: parse_assignor(requested.assignor)?,
        client: check_length(requested.client, "subscription.client")?,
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
        held: parse_held(&request.held.unwrap_or_default())?,
    })
}

/// Rejects a free-form string that is longer than the maximum length of a group name.
fn check_length(text: String, field: &str) -> Result<String, Refusal> {
    super::validate::at_most(text.len(), limits::GROUP_NAME_BYTES_MAX, field)?;
    Ok(text)
}

pub(super) fn parse_heartbeat(request: v1::JoinRequest) -> Result<Heartbeat, JoinError> {
    let wanted = match &request.subscription {
        Some(requested) => Some(TopicSelection::new(&requested.topics, &requested.patterns)?),
        None => None,
    };
    let held = request.held.as_ref().map(parse_held).transpose()?;
    Ok(Heartbeat { epoch: request.epoch, wanted, held, leaving: parse_leaving(request.leaving)? })
}

fn parse_held(held: &v1::HeldPartitions) -> Result<Held, Refusal> {
    // One member may own every partition in the cluster.
    let limit = usize::try_from(limits::CLUSTER_PARTITIONS_MAX).unwrap_or(usize::MAX);
    let mut topics = Held::new();
    for partition in parse_partitions(&held.partitions, "held.partitions", limit)? {
        topics.entry(partition.topic).or_default().push(partition.index.get());
    }
    Ok(topics)
}

fn parse_assignor(number: i32) -> Result<Assignor, Refusal> {
    match v1::Assignor::try_from(number) {
        Ok(v1::Assignor::Unspecified | v1::Assignor::Uniform) => Ok(Assignor::Uniform),
        Ok(v1::Assignor::Range) => Ok(Assignor::Range),
        Err(_) => {
            let reason = format!("{number} is unknown; use 1 (uniform), 2 (range)");
            Err(Refusal::malformed("subscription.assignor", reason))
        }
    }
}

fn parse_leaving(number: i32) -> Result<Option<Leaving>, Refusal> {
    match v1::Leaving::try_from(number) {
        Ok(v1::Leaving::Unspecified) => Ok(None),
        Ok(v1::Leaving::Now) => Ok(Some(Leaving::Now)),
        Ok(v1::Leaving::Temporarily) => Ok(Some(Leaving::Temporarily)),
        Ok(v1::Leaving::Stuck) => Ok(Some(Leaving::Stuck)),
        Err(_) => {
            let reason = format!("{number} is unknown; use 0 to 3");
            Err(Refusal::malformed("leaving", reason))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_enum_values_are_refused() {
        assert_eq!(parse_assignor(0), Ok(Assignor::Uniform));
        assert_eq!(parse_assignor(2), Ok(Assignor::Range));
        let refused = parse_assignor(3).expect_err("unknown").to_string();
        assert_eq!(refused, "subscription.assignor: 3 is unknown; use 1 (uniform), 2 (range)");
        assert_eq!(parse_leaving(0), Ok(None));
        let refused = parse_leaving(-1).expect_err("unknown").to_string();
        assert_eq!(refused, "leaving: -1 is unknown; use 0 to 3");
    }
}
