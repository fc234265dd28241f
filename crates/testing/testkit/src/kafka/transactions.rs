//! A transactional producer that only builds requests, so that a test decides when each is sent,
//! and on which connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{ApiRequest, KafkaError};
use quipu_types::record::{BatchBuilder, Record};
use quipu_types::{ProducerEpoch, ProducerId, Sequence, TimestampMs};
use tokio::time::timeout;

use super::{KafkaConnection, WAIT};

/// A request of a transactional producer or of a group member.
pub trait TransactionRequest: ApiRequest {
    /// The error codes of a response: its own, or one per partition.
    fn codes(response: &Self::Response) -> Vec<KafkaError>;
}

macro_rules! requests {
    ($($request:ty: |$response:ident| $codes:expr,)+) => {$(
        impl TransactionRequest for $request {
            fn codes($response: &Self::Response) -> Vec<KafkaError> {
                Vec::from_iter($codes)
            }
        }
    )+};
}

requests! {
    InitProducerIdRequest: |it| [it.error_code],
    AddOffsetsToTxnRequest: |it| [it.error_code],
    EndTxnRequest: |it| [it.error_code],
    ConsumerGroupHeartbeatRequest: |it| [it.error_code],
    OffsetCommitRequest: |it| it.topics.iter()
        .flat_map(|it| &it.partitions).map(|it| it.error_code),
    AddPartitionsToTxnRequest: |it| it.results_by_topic.iter()
        .flat_map(|it| &it.results_by_partition).map(|it| it.partition_error_code),
    TxnOffsetCommitRequest: |it| it.topics.iter()
        .flat_map(|it| &it.partitions).map(|it| it.error_code),
    ProduceRequest: |it| it.responses.iter()
        .flat_map(|it| &it.partition_responses).map(|it| it.error_code),
}

impl KafkaConnection {
    /// The id and the address of the node that coordinates a transactional id, and the group of
    /// that name.
    ///
    /// # Errors
    /// As [`Self::call`], or if the response has an error.
    pub async fn coordinator(&mut self, key: &str) -> Result<(u64, SocketAddr)> {
        let request = FindCoordinatorRequest { key: key.into(), key_type: 1, ..Default::default() };
        let found = self.call(3, request).await?;
        ensure!(found.error_code == KafkaError::None, "{found:?}");
        let address = SocketAddr::new(found.host.parse()?, found.port.try_into()?);
        Ok((found.node_id.try_into()?, address))
    }

    /// Sends a request once, in its newest version, and returns its first error, if any.
    ///
    /// # Errors
    /// As [`Self::call`].
    pub async fn attempt<R: TransactionRequest>(&mut self, request: &R) -> Result<KafkaError> {
        let version = *R::API.versions().end();
        let id = self.send(version, request).await?;
        Ok(first_error::<R>(&self.receive::<R>(version, id).await?))
    }

    /// Like [`Self::attempt`], but repeats the request while the coordinator is busy, as clients do.
    ///
    /// # Errors
    /// As [`Self::call`], or if the coordinator stays busy.
    pub async fn transact<R: TransactionRequest>(&mut self, request: &R) -> Result<KafkaError> {
        Ok(first_error::<R>(&self.repeat(*R::API.versions().end(), request).await?))
    }

    /// Like [`Self::transact`], in any version, and returns the whole response.
    ///
    /// # Errors
    /// As [`Self::transact`].
    pub async fn repeat<R: TransactionRequest>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response> {
        let busy = [KafkaError::ConcurrentTransactions, KafkaError::CoordinatorLoadInProgress];
        let repeating = async {
            loop {
                let id = self.send(version, request).await?;
                let response = self.receive::<R>(version, id).await?;
                if !busy.contains(&first_error::<R>(&response)) {
                    return Ok(response);
                }
            }
        };
        timeout(WAIT, repeating).await.context("the coordinator stays busy")?
    }
}

fn first_error<R: TransactionRequest>(response: &R::Response) -> KafkaError {
    let harmless = [KafkaError::None, KafkaError::OperationNotAttempted];
    R::codes(response).into_iter().find(|code| !harmless.contains(code)).unwrap_or_default()
}

/// One epoch of a transactional id.
#[derive(Clone, Debug)]
pub struct TransactionalProducer {
    /// The transactional id.
    pub id: String,
    /// The id in its batches.
    pub producer_id: i64,
    /// The epoch in its batches.
    pub epoch: i16,
    /// The next sequence number of each partition.
    sequences: BTreeMap<(String, i32), i32>,
}

impl TransactionalProducer {
    /// A producer with a pair that the coordinator has issued, or that the test invents.
    #[must_use]
    pub fn new(id: &str, producer_id: i64, epoch: i16) -> Self {
        Self { id: id.to_owned(), producer_id, epoch, sequences: BTreeMap::new() }
    }

    /// Starts a new epoch at the coordinator, which aborts the open transaction of `id`.
    ///
    /// # Errors
    /// As [`KafkaConnection::repeat`], or if the response has an error.
    pub async fn init(kafka: &mut KafkaConnection, id: &str, timeout_ms: i32) -> Result<Self> {
        let issued = kafka.repeat(5, &Self::new(id, -1, -1).reinit(timeout_ms)).await?;
        ensure!(issued.error_code == KafkaError::None, "{issued:?}");
        Ok(Self::new(id, issued.producer_id, issued.producer_epoch))
    }

    /// The request for the next epoch, which names the current one.
    #[must_use]
    pub fn reinit(&self, transaction_timeout_ms: i32) -> InitProducerIdRequest {
        InitProducerIdRequest {
            transactional_id: Some(self.id.clone()),
            transaction_timeout_ms,
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
        }
    }

    /// The request that adds partitions, each given as topic and index.
    #[must_use]
    pub fn add_partitions(&self, partitions: &[(&str, i32)]) -> AddPartitionsToTxnRequest {
        let topics = partitions.iter().map(|&(name, index)| AddPartitionsToTxnTopic {
            name: name.to_owned(),
            partitions: vec![index],
        });
        AddPartitionsToTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            topics: topics.collect(),
        }
    }

    /// The request that adds a group.
    #[must_use]
    pub fn add_group(&self, group: &str) -> AddOffsetsToTxnRequest {
        AddOffsetsToTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            group_id: group.to_owned(),
        }
    }

    /// The request, for the partition's leader, with its next batch: one record per value.
    ///
    /// # Panics
    /// If the values do not fit into a batch, or the producer's id or epoch is negative.
    pub fn produce(&mut self, topic: &str, index: i32, values: &[&str]) -> ProduceRequest {
        let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis();
        let timestamp = TimestampMs::new(i64::try_from(now).unwrap_or_default());
        let mut builder = BatchBuilder::new(timestamp);
        let next = self.sequences.entry((topic.to_owned(), index)).or_default();
        let sequence = Sequence::new(*next);
        for value in values {
            let value = Some(Bytes::copy_from_slice(value.as_bytes()));
            builder.push(&Record { timestamp, value, ..Record::default() }).expect("it fits");
            *next += 1;
        }
        let mut batch = builder.finish_plain();
        let (id, epoch) = (ProducerId::new(self.producer_id), ProducerEpoch::new(self.epoch));
        batch.set_producer(id, epoch, sequence).expect("the producer is initialised");
        batch.set_transactional();
        let partition = PartitionProduceData { index, records: Some(batch.bytes().clone()) };
        let topic = TopicProduceData { name: topic.to_owned(), partition_data: vec![partition] };
        let transactional_id = Some(self.id.clone());
        ProduceRequest { transactional_id, acks: -1, timeout_ms: 30_000, topic_data: vec![topic] }
    }

    /// The request, for the group's coordinator, that stages positions without being a member. Each
    /// is given as topic, index and offset.
    #[must_use]
    pub fn stage(&self, group: &str, positions: &[(&str, i32, i64)]) -> TxnOffsetCommitRequest {
        let topics = positions.iter().map(|&(name, partition_index, committed_offset)| {
            let partitions = vec![TxnOffsetCommitRequestPartition {
                partition_index,
                committed_offset,
                ..Default::default()
            }];
            TxnOffsetCommitRequestTopic { name: name.to_owned(), partitions }
        });
        TxnOffsetCommitRequest {
            transactional_id: self.id.clone(),
            group_id: group.to_owned(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            topics: topics.collect(),
            ..Default::default()
        }
    }

    /// The request that commits, or else aborts.
    #[must_use]
    pub fn end(&self, committed: bool) -> EndTxnRequest {
        EndTxnRequest {
            transactional_id: self.id.clone(),
            producer_id: self.producer_id,
            producer_epoch: self.epoch,
            committed,
        }
    }
}
