//! The calls of one transactional id (`proto/transactions.proto`), and the producer of its epoch.

use std::sync::Arc;
use std::time::Duration;

use quipu_proto::{Rpc, v1};
use quipu_types::{NodeId, ProducerEpoch, ProducerId};

use crate::call::Target;
use crate::producer::{PipeOutput, Producer, ProducerBuilder};
use crate::shared::Shared;
use crate::{Error, Result};

#[derive(Debug)]
pub(crate) struct Transactor {
    client: Arc<Shared>,
    pub(crate) id: String,
    timeout: Duration,
    current: v1::TransactionalProducer,
    producer: Producer,
    /// The node that last responded as the transaction coordinator. The next call goes there first,
    /// which saves a redirect. `group_coordinator` does that for the consumer group.
    coordinator: Option<NodeId>,
    group_coordinator: Option<NodeId>,
}

impl Transactor {
    /// Starts a new producer epoch of the transactional id `id`, which fences its earlier
    /// producers.
    pub(crate) async fn start(client: Arc<Shared>, id: String, timeout: Duration) -> Result<Self> {
        let (current, producer) = init(&client, &id, timeout, None).await?;
        Ok(Self {
            client,
            id,
            timeout,
            current,
            producer,
            coordinator: None,
            group_coordinator: None,
        })
    }

    /// Continues in a new epoch, after the latest transaction has ended. No request of the old epoch
    /// that is still in flight can take effect afterwards. Fails with `PRODUCER_FENCED` if another
    /// producer has the id. Cancel-safe, because the coordinator recognises a repetition.
    pub(crate) async fn restart(&mut self) -> Result<()> {
        let (current, producer) =
            init(&self.client, &self.id, self.timeout, Some(self.current)).await?;
        self.producer.abandon();
        self.current = current;
        self.producer = producer;
        Ok(())
    }

    pub(crate) fn output(&self) -> PipeOutput {
        PipeOutput::new(self.producer.clone())
    }

    /// Writes records and positions in one transaction. Unless this succeeds, [`Self::restart`] must
    /// be called before the next one.
    pub(crate) async fn commit(
        &mut self,
        partitions: Vec<v1::TopicPartitions>,
        output: PipeOutput,
        positions: v1::CommitOffsetsRequest,
    ) -> Result<()> {
        let Self { client, id, coordinator, group_coordinator, .. } = self;
        let producer = Some(self.current);
        let add = v1::AddToTransactionRequest {
            transactional_id: id.clone(),
            producer,
            partitions,
            group: positions.group.clone(),
            timeout_ms: 0,
        };
        let number = call(client, coordinator, "begin", id, add).await?.number;

        let stage = v1::StageOffsetsRequest {
            transactional_id: id.clone(),
            producer,
            number,
            group: positions.group,
            member_id: positions.member_id,
            member_epoch: positions.epoch,
            offsets: positions.offsets,
            timeout_ms: 0,
        };
        let staging = call(client, group_coordinator, "stage the positions of", id, stage);
        futures::future::try_join(Box::pin(output.deliver()), Box::pin(staging)).await?;

        let end = v1::EndTransactionRequest {
            transactional_id: id.clone(),
            producer,
            number,
            commit: true,
            timeout_ms: 0,
        };
        call(client, coordinator, "commit", id, end).await.map(|_| ())
    }
}

async fn init(
    client: &Arc<Shared>,
    id: &str,
    timeout: Duration,
    current: Option<v1::TransactionalProducer>,
) -> Result<(v1::TransactionalProducer, Producer)> {
    let request = v1::InitTransactionsRequest {
        transactional_id: id.to_owned(),
        transaction_timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        current,
        timeout_ms: 0,
    };
    let action = format!("start a producer with the transactional id {id:?}");
    let (response, from) = client.call_on(Target::Any, action, request).await?;

    let invalid = || Error::stream_ended("call", &from, "the producer id or epoch is invalid");
    let identity =
        response.producer.filter(|it| it.id >= 0 && it.epoch >= 0).ok_or_else(invalid)?;
    let epoch = ProducerEpoch::new(i16::try_from(identity.epoch).map_err(|_| invalid())?);
    let producer =
        ProducerBuilder::new(client.clone()).transactional(ProducerId::new(identity.id), epoch);
    Ok((identity, producer.build()?))
}

/// Calls a coordinator, and remembers which node responded.
async fn call<Q: Rpc>(
    client: &Shared,
    coordinator: &mut Option<NodeId>,
    verb: &str,
    id: &str,
    request: Q,
) -> Result<Q::Response> {
    let target = coordinator.take().map_or(Target::Any, Target::Node);
    let action = format!("{verb} a transaction of {id:?}");
    let (response, from) = client.call_on(target, action, request).await?;
    *coordinator = client.view.load().node_at(&from);
    Ok(response)
}
