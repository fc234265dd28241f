//! A Kafka client that finds leaders and coordinators, and retries as real clients do: it closes a
//! connection on which a request has timed out.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use quipu_kafka_wire::api::*;
use quipu_kafka_wire::{ApiRequest, KafkaError};
use quipu_runtime::Rng;
use quipu_testkit::{KafkaConnection, TransactionRequest};
use quipu_types::record::{BatchHeader, ValidatedBatch};
use tokio::time::{Instant, sleep, timeout};

use crate::cluster::Servers;
use crate::history::{CommittedRead, Partition};
use crate::patience::{Patience, Seconds};

/// Timeout of one attempt. The usual one is shorter than most faults, so that they leave requests
/// behind on abandoned connections.
pub(crate) const ATTEMPT_WAIT: Seconds = Seconds { usual: 2, patient: 30 };
/// How long a request is retried.
const RETRY_WAIT: Seconds = Seconds { usual: 15, patient: 120 };
const RETRY_PAUSE: Duration = Duration::from_millis(50);
const FETCH_BYTES: i32 = 16 << 10;
const READ_UNCOMMITTED: i8 = 0;
const READ_COMMITTED: i8 = 1;
/// Errors after which a request is repeated on the same connection.
const BUSY: [KafkaError; 2] =
    [KafkaError::ConcurrentTransactions, KafkaError::CoordinatorLoadInProgress];
/// Errors after which its node is looked up again.
const ELSEWHERE: [KafkaError; 10] = [
    KafkaError::UnknownTopicOrPartition,
    KafkaError::LeaderNotAvailable,
    KafkaError::NotLeaderOrFollower,
    KafkaError::RequestTimedOut,
    KafkaError::ReplicaNotAvailable,
    KafkaError::CoordinatorNotAvailable,
    KafkaError::NotCoordinator,
    KafkaError::NotEnoughReplicas,
    KafkaError::KafkaStorageError,
    KafkaError::OffsetNotAvailable,
];

/// A partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Place {
    pub(crate) topic: &'static str,
    pub(crate) index: i32,
}

impl Place {
    pub(crate) const fn new(topic: &'static str, index: u32) -> Self {
        Self { topic, index: index.cast_signed() }
    }

    pub(crate) fn name(self) -> Partition {
        format!("{}/{}", self.topic, self.index).parse().expect("the name has the form TOPIC/INDEX")
    }
}

/// The node that a request is for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Route {
    Leader(Place),
    /// The coordinator of a transactional id or of a group.
    Coordinator(String),
}

#[derive(Debug)]
pub(crate) struct Kafka {
    servers: Servers,
    pub(crate) patience: Patience,
    /// Whether the first attempt of the last call failed.
    pub(crate) has_retried: bool,
    /// Whether an attempt of the last call got no response, and so may still arrive.
    pub(crate) has_stray_copy: bool,
    connections: HashMap<Route, KafkaConnection>,
    /// Where [`Self::follow`] continues.
    cursors: HashMap<Place, u64>,
    rng: Rng,
}

impl Kafka {
    pub(crate) fn new(servers: &Servers) -> Self {
        let (connections, cursors) = Default::default();
        Self {
            servers: servers.clone(),
            patience: servers.patience,
            has_retried: false,
            has_stray_copy: false,
            connections,
            cursors,
            rng: Rng::from_entropy(),
        }
    }

    /// Stops using a connection, but leaves it open.
    pub(crate) fn abandon(&mut self, route: &Route) -> Option<KafkaConnection> {
        self.connections.remove(route)
    }

    /// Sends a request in its newest version, and returns its final error code.
    pub(crate) async fn transact<R: TransactionRequest>(
        &mut self,
        route: &Route,
        request: &R,
    ) -> Result<KafkaError> {
        let code = |response: R::Response| Some((*R::codes(&response).first()?, ()));
        Ok(self.call(route, *R::API.versions().end(), request, code).await?.0)
    }

    /// Starts a new epoch, and returns it with the producer id.
    pub(crate) async fn init(
        &mut self,
        route: &Route,
        request: &InitProducerIdRequest,
    ) -> Result<(i64, i16)> {
        let pair =
            |it: InitProducerIdResponse| Some((it.error_code, (it.producer_id, it.producer_epoch)));
        accepted(self.call(route, 4, request, pair).await?).context("InitProducerId")
    }

    /// The position of a group, or `None` while a transaction has staged another.
    pub(crate) async fn position(&mut self, group: &str, place: Place) -> Result<Option<u64>> {
        let (name, partition_indexes) = (place.topic.to_owned(), vec![place.index]);
        let request = OffsetFetchRequest {
            group_id: group.to_owned(),
            topics: Some(vec![OffsetFetchRequestTopic { name, partition_indexes }]),
            require_stable: true,
            ..Default::default()
        };
        let offset = |mut response: OffsetFetchResponse| {
            if response.error_code != KafkaError::None {
                return Some((response.error_code, -1));
            }
            let found = response.topics.pop()?.partitions.pop()?;
            Some((found.error_code, found.committed_offset))
        };
        match self.call(&Route::Coordinator(group.to_owned()), 7, &request, offset).await? {
            (KafkaError::UnstableOffsetCommit, _) => Ok(None),
            found => Ok(Some(accepted(found).context("OffsetFetch")?.max(0).cast_unsigned())),
        }
    }

    /// The high watermark, which open transactions do not limit.
    pub(crate) async fn end(&mut self, place: Place) -> Result<u64> {
        self.latest(place, READ_UNCOMMITTED).await
    }

    /// The last stable offset, at which the first open transaction starts.
    pub(crate) async fn stable_end(&mut self, place: Place) -> Result<u64> {
        self.latest(place, READ_COMMITTED).await
    }

    async fn latest(&mut self, place: Place, isolation_level: i8) -> Result<u64> {
        let (partition_index, timestamp) = (place.index, -1);
        let latest = ListOffsetsPartition { partition_index, timestamp, ..Default::default() };
        let topics = vec![ListOffsetsTopic { name: place.topic.into(), partitions: vec![latest] }];
        let request =
            ListOffsetsRequest { replica_id: -1, isolation_level, topics, ..Default::default() };
        let offset = |mut response: ListOffsetsResponse| {
            let found = response.topics.pop()?.partitions.pop()?;
            Some((found.error_code, found.offset))
        };
        let found = self.call(&Route::Leader(place), 6, &request, offset).await?;
        Ok(accepted(found).context("ListOffsets")?.try_into()?)
    }

    /// Continues to read a partition where the last call stopped, or at a random earlier offset.
    pub(crate) async fn follow(&mut self, place: Place, rewinds: bool) -> Result<CommittedRead> {
        let next = self.cursors.get(&place).copied().unwrap_or_default();
        let from = if rewinds { self.rng.below(next + 1) } else { next };
        let read = self.read(place, from).await?;
        self.cursors.insert(place, next.max(read.next));
        Ok(read)
    }

    /// One fetch of records that transactions wrote.
    pub(crate) async fn read(&mut self, place: Place, from: u64) -> Result<CommittedRead> {
        decode(place, from, self.fetch(place, from, FETCH_BYTES).await?)
    }

    /// One fetch with `read_committed` that does not wait.
    pub(crate) async fn fetch(&mut self, place: Place, from: u64, bytes_max: i32) -> Result<Bytes> {
        let partitions = vec![FetchPartition {
            partition: place.index,
            fetch_offset: from.try_into()?,
            partition_max_bytes: bytes_max,
            ..Default::default()
        }];
        let topic = FetchTopic { topic: place.topic.to_owned(), partitions, ..Default::default() };
        let request = FetchRequest {
            isolation_level: READ_COMMITTED,
            topics: vec![topic],
            ..Default::default()
        };
        let records = |mut response: FetchResponse| {
            let found = response.responses.pop()?.partitions.pop()?;
            Some((found.error_code, found.records.0.concat()))
        };
        let found = self.call(&Route::Leader(place), 12, &request, records).await?;
        Ok(accepted(found).context("Fetch")?.into())
    }

    /// Repeats a request until its error code is final. `result` extracts the code from a response.
    pub(crate) async fn call<R: ApiRequest, T>(
        &mut self,
        route: &Route,
        version: i16,
        request: &R,
        result: impl Fn(R::Response) -> Option<(KafkaError, T)>,
    ) -> Result<(KafkaError, T)> {
        let attempt_wait = ATTEMPT_WAIT.with(self.patience);
        let retry_wait = RETRY_WAIT.with(self.patience);
        let deadline = Instant::now() + retry_wait;
        self.has_retried = false;
        self.has_stray_copy = false;
        loop {
            let mut is_in_flight = false;
            let attempt = async {
                let mut connection = self.connection(route).await?;
                is_in_flight = true;
                let id = connection.send(version, request).await?;
                let response = connection.receive::<R>(version, id).await?;
                is_in_flight = false;
                anyhow::Ok((connection, result(response).context("the response is empty")?))
            };
            let why = match timeout(attempt_wait, attempt).await {
                Ok(Ok((_, (code, _)))) if ELSEWHERE.contains(&code) => format!("{code:?}"),
                Ok(Ok((connection, (code, value)))) => {
                    self.connections.insert(route.clone(), connection);
                    if !BUSY.contains(&code) {
                        return Ok((code, value));
                    }
                    format!("{code:?}")
                }
                Ok(Err(error)) => format!("{error:#}"),
                Err(late) => late.to_string(),
            };
            self.has_retried = true;
            self.has_stray_copy |= is_in_flight;
            if Instant::now() > deadline {
                bail!("{} for {route:?} still fails after {retry_wait:?}: {why}", R::API.name());
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Takes the connection of a route, or opens one to the node that a random node names.
    async fn connection(&mut self, route: &Route) -> Result<KafkaConnection> {
        if let Some(connection) = self.connections.remove(route) {
            return Ok(connection);
        }
        let any = usize::try_from(self.rng.below(self.servers.kafka.len() as u64))?;
        let mut any = self.servers.connect_kafka(self.servers.kafka[any]).await?;
        let address = match route {
            Route::Coordinator(key) => any.coordinator(key).await?.1,
            Route::Leader(place) => leader(&mut any, *place).await?,
        };
        self.servers.connect_kafka(address).await
    }
}

/// The value of a response without an error.
pub(crate) fn accepted<T>((code, value): (KafkaError, T)) -> Result<T> {
    if code == KafkaError::None { Ok(value) } else { bail!("{code:?}") }
}

async fn leader(any: &mut KafkaConnection, place: Place) -> Result<SocketAddr> {
    let topic = MetadataRequestTopic { name: Some(place.topic.to_owned()), ..Default::default() };
    let request = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
    let found = any.call(12, request).await?;
    let mut partitions = found.topics.iter().flat_map(|topic| &topic.partitions);
    let id = partitions.find(|it| it.partition_index == place.index).map(|it| it.leader_id);
    let node = found.brokers.iter().find(|it| Some(it.node_id) == id).context("no leader")?;
    Ok(SocketAddr::new(node.host.parse()?, node.port.try_into()?))
}

/// Decodes fetched batches. Each value is the number of a transaction and an index within it.
fn decode(place: Place, from: u64, mut bytes: Bytes) -> Result<CommittedRead> {
    let mut read = CommittedRead { partition: place.name(), from, next: from, records: Vec::new() };
    while let Some(header) = BatchHeader::decode(&bytes) {
        let length = BatchHeader::LENGTH_PREFIX_BYTES + usize::try_from(header.batch_length)?;
        let batch = bytes.split_to(length.min(bytes.len()));
        read.next = header.end_offset().get();
        if header.is_control() {
            continue;
        }
        for record in ValidatedBatch::parse(batch)?.records()? {
            let (offset, record) = record?;
            let value = record.value.unwrap_or_default();
            let (number, index) = str::from_utf8(&value)?.split_once(' ').context("no index")?;
            if offset.get() >= from {
                read.records.push((offset.get(), number.parse()?, index.parse()?));
            }
        }
    }
    Ok(read)
}
