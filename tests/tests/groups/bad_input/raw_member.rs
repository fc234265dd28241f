//! A member's stream, driven manually without the client library.

use futures::StreamExt;
use quipu_proto::v1;
use quipu_proto::v1::groups_client::GroupsClient;
use tokio::sync::mpsc;
use tonic::Streaming;
use tonic::transport::Channel;

use crate::api::bad_input::refusal::{Answer, Refusal, Reply};
use crate::groups::bad_input::bench::{TOPIC, within};

/// Capacity of the request queue. A case sends one request at a time.
const REQUESTS_MAX: usize = 4;

/// A membership in a group, with the last epoch and assignment received.
#[derive(Debug)]
pub(crate) struct RawMember {
    requests: mpsc::Sender<v1::JoinRequest>,
    answers: Streaming<v1::JoinResponse>,
    pub(crate) epoch: u64,
    pub(crate) assigned: Vec<v1::TopicPartitions>,
}

/// Builds a valid first request that subscribes to the topic of all cases.
pub(crate) fn joining(group: &str, member: &str) -> v1::JoinRequest {
    let subscription = v1::Subscription { topics: vec![TOPIC.to_owned()], ..Default::default() };
    subscribing(group, member, subscription)
}

/// A first request with this subscription.
pub(crate) fn subscribing(
    group: &str,
    member: &str,
    subscription: v1::Subscription,
) -> v1::JoinRequest {
    v1::JoinRequest {
        group: group.to_owned(),
        member_id: member.to_owned(),
        subscription: Some(subscription),
        ..v1::JoinRequest::default()
    }
}

impl RawMember {
    /// Opens a stream with a first request and resolves with the first response.
    pub(crate) async fn take(channel: Channel, first: v1::JoinRequest) -> Reply<Self> {
        let (requests, mut receiver) = mpsc::channel(REQUESTS_MAX);
        // Cannot fail: the new channel has capacity and its receiver is alive.
        let _ = requests.send(first).await;
        let stream = futures::stream::poll_fn(move |context| receiver.poll_recv(context));
        let answers = GroupsClient::new(channel).join(stream).await?.into_inner();
        let mut joined = Self { requests, answers, epoch: 0, assigned: Vec::new() };
        joined.hear().await?;
        Ok(joined)
    }

    /// Receives the next response.
    async fn hear(&mut self) -> Reply<v1::JoinResponse> {
        let answer = self.answers.next().await.ok_or(Refusal::Ended)??.reply()?;
        self.epoch = answer.epoch;
        if let Some(assignment) = &answer.assignment {
            self.assigned.clone_from(&assignment.assigned);
        }
        Ok(answer)
    }

    /// Waits until the member is assigned `count` partitions.
    pub(crate) async fn owns(&mut self, count: u32) -> Reply<()> {
        within("an assignment", async {
            while self.partitions().len() != usize::try_from(count).unwrap_or(usize::MAX) {
                self.hear().await?;
            }
            Ok(())
        })
        .await
    }

    /// The partitions assigned to the member.
    pub(crate) fn partitions(&self) -> Vec<u32> {
        self.assigned.iter().flat_map(|topic| topic.partitions.clone()).collect()
    }

    /// Sends a request and resolves with its response, skipping any assignment updates in between.
    pub(crate) async fn say(&mut self, request: v1::JoinRequest) -> Reply<()> {
        within("a response on the stream", async {
            // If the stream has ended, its last response gives the reason.
            let _ = self.requests.send(request).await;
            while self.hear().await?.assignment.is_some() {}
            Ok(())
        })
        .await
    }

    /// Sends a heartbeat without any changes.
    pub(crate) async fn beat(&mut self) -> Reply<()> {
        self.say(v1::JoinRequest { epoch: self.epoch, ..v1::JoinRequest::default() }).await
    }

    /// Leaves the group permanently and resolves once the stream has ended.
    pub(crate) async fn leave(&mut self) -> Reply<()> {
        let leaving = v1::Leaving::Now.into();
        self.say(v1::JoinRequest { leaving, ..v1::JoinRequest::default() }).await?;
        self.last().await
    }

    /// Waits for the end of the stream and returns its error, or `Ok` if it ends without one.
    pub(crate) async fn last(&mut self) -> Reply<()> {
        within("the end of the stream", async {
            loop {
                match self.hear().await {
                    Ok(_) => {}
                    Err(Refusal::Ended) => return Ok(()),
                    Err(refusal) => return Err(refusal),
                }
            }
        })
        .await
    }
}

/// Sends these requests and closes the stream immediately. Returns the number of responses received
/// before the end.
pub(crate) async fn closed_after(channel: Channel, requests: Vec<v1::JoinRequest>) -> Reply<usize> {
    let opened = GroupsClient::new(channel).join(futures::stream::iter(requests)).await;
    let mut answers = opened?.into_inner();
    let mut count = 0;
    while let Some(answer) = answers.next().await {
        answer?.reply()?;
        count += 1;
    }
    Ok(count)
}
