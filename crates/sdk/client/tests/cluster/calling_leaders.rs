//! Unary calls to the leader of a partition while the leader changes.

use std::time::Duration;

use quipu_client::NewRecord;
use quipu_client::queue::Ticket;
use quipu_proto::v1;
use tonic::{Request, Response, Status};

use crate::fake::{Cluster, Node, not_leader};

/// Long enough for the client to refresh its metadata while it waits for a response.
const SLOW_RESPONSE: Duration = Duration::from_millis(1_200);

/// Node 1 redirects to node 2 once, and then knows no leader. Node 2 needs a second attempt.
#[tonic::async_trait]
impl v1::queues_server::Queues for Node {
    async fn cancel(
        &self,
        _: Request<v1::CancelDelayedRequest>,
    ) -> Result<Response<v1::CancelDelayedResponse>, Status> {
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
