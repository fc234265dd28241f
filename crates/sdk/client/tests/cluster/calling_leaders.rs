//! Unary calls to the leader of a partition while the leader changes.

use std::time::Duration;

use quipu_client::queue::Ticket;
use quipu_client::{Client, ErrorCode, NewRecord, OffsetAt};
use quipu_proto::v1;
use tonic::{Request, Response, Status};

use crate::fake::{Cluster, Node, error, not_leader, soon};

/// Long enough for the client to refresh its metadata while it waits for a response.
const SLOW_RESPONSE: Duration = Duration::from_millis(1_200);

/// Node 1 redirects to node 2 once, and then knows no leader. Node 2 needs a second attempt.
#[tonic::async_trait]
impl v1::queues_server::Queues for Node {
    async fn cancel(
        &self,
        _: Request<v1::CancelDelayedRequest>,
    ) -> Result<Response<v1::CancelDelayedResponse>, Status> {
        let scripted = self.cluster.lock().cancel_errors.pop_front();
        if let Some(error) = scripted {
            let response = v1::CancelDelayedResponse { error, partition_counts: vec![1] };
            return Ok(Response::new(response));
        }

        let is_first = self.cluster.lock().cancelling_nodes.insert(self.id);
        let error = match (self.id, is_first) {
            (1, true) => Some(not_leader(Some(2))),
            (1, false) => Some(not_leader(None)),
            (_, true) => {
                self.cluster.lead(&[Some(2)]);
                tokio::time::sleep(SLOW_RESPONSE).await;
                Some(not_leader(None))
            }
            (_, false) => None,
        };
        Ok(Response::new(v1::CancelDelayedResponse { error, partition_counts: vec![1] }))
    }
}

#[tokio::test]
async fn a_call_that_the_new_leader_has_rejected_does_not_stay_with_the_old_one() {
    let cluster = Cluster::start(2, 1).await;
    let client = cluster.client().await;
    client.publish(NewRecord::new("fees", "0")).await.unwrap();
    let ticket = Ticket::new(&NewRecord::new("fees", "0"), client.now());

    client.queues().cancel(&ticket).await.unwrap();
}

#[tokio::test]
async fn an_outage_of_the_archive_ends_a_call_only_if_its_retries_are_off() {
    for retries in [true, false] {
        let cluster = Cluster::start(1, 1).await;
        let builder = Client::builder(&cluster.address(1)).service("test");
        let client = builder.retries_archive(retries).connect().await.unwrap();
        client.publish(NewRecord::new("fees", "0")).await.unwrap();
        let ticket = Ticket::new(&NewRecord::new("fees", "0"), client.now());

        let outage = error(ErrorCode::ArchiveUnavailable, v1::Effect::None, soon(), &[]);
        cluster.lock().lookup_error = Some(outage.clone());
        cluster.lock().cancel_errors.extend([Some(outage), None]);

        assert_eq!(client.queues().cancel(&ticket).await.is_ok(), retries);

        let at = OffsetAt::Timestamp(client.now());
        assert_eq!(client.admin().list_offsets("fees", &[], at).await.is_ok(), retries);
    }
}
