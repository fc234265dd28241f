//! Clients that append at leaders, and read from any replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quipu_node::ColdReader;
use quipu_partition::{ArchiveError, ReadError};
use quipu_runtime::Rng;
use quipu_shard::AppendRequest;
use quipu_types::record::{BatchBuilder, Record, ValidatedBatch};
use quipu_types::{Acks, Offset, PartitionId, TimestampMs};

use super::env::ArchiveSimEnv;
use super::plan::{RETENTION_MS, all_partitions};
use super::route::{Target, deadline, take_any};
use crate::commands::{one_in, pick};
use crate::l1::census::Event;
use crate::l1::host::Host;

/// Maximum time from the append of a backdated record to its expiry.
const EXPIRY_MS: u64 = 6_000;

pub(super) struct Client {
    pub(super) env: ArchiveSimEnv,
    pub(super) hosts: Arc<Vec<Host>>,
    pub(super) rng: Rng,
}

impl Client {
    /// Never ends.
    pub(super) async fn work(mut self) {
        loop {
            let pause_ms = 1 + self.rng.below(self.env.plan.cluster.think_ms);
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;

            let partition = pick(&mut self.rng, &all_partitions());
            let checked = if one_in(&mut self.rng, 2) {
                self.append(partition).await
            } else {
                self.read_any(partition).await
            };
            self.env.context.expect(checked);
        }
    }

    async fn append(&mut self, partition: PartitionId) -> Result<(), String> {
        let leader = Target::leader(&self.hosts, partition, &mut self.rng);
        let Some(leader) = leader else { return Ok(()) };

        let batch = self.batch(partition);
        let appending = leader.shard.append(AppendRequest {
            partition,
            batch: batch.clone(),
            check: None,
            acks: Acks::Quorum,
            min_insync: 2,
            deadline: deadline(&leader.node),
            begun: leader.node.clock.monotonic(),
        });
        let Some(Ok(appended)) = leader.response(appending).await else { return Ok(()) };

        let at = appended.base_offset.expect("a quorum has acknowledged the batch");
        self.env.context.count(Event::Stored, format_args!("{partition} acknowledges {at}"));
        let checked = self.env.checker().log(partition).check_acknowledged(at, batch.bytes());
        checked.map_err(|what| leader.describe(&what))
    }

    fn batch(&mut self, partition: PartitionId) -> ValidatedBatch {
        let timestamp = self.timestamp(partition);
        let mut builder = BatchBuilder::new(timestamp);
        for _ in 0..=self.rng.below(4) {
            let unique = self.rng.next_u64().to_be_bytes();
            let value = Bytes::from(unique.repeat(pick(&mut self.rng, &[1, 4, 40])));
            let record = Record { timestamp, value: Some(value), ..Record::default() };
            builder.push(&record).expect("the record is small");
        }
        builder.finish_plain()
    }

    /// Backdates the early records of every other partition, so that they expire during the run.
    fn timestamp(&mut self, partition: PartitionId) -> TimestampMs {
        let context = &self.env.context;
        let is_early = context.now() < self.env.plan.cluster.load / 2;
        let expires = is_early && partition.index.get().is_multiple_of(2);

        let age_ms = if expires { RETENTION_MS - self.rng.below(EXPIRY_MS) } else { 0 };
        TimestampMs::new(context.wall_ms().saturating_sub_unsigned(age_ms))
    }

    async fn read_any(&mut self, partition: PartitionId) -> Result<(), String> {
        let target = take_any(&mut self.rng, Target::all(&self.hosts, partition));
        let Some(target) = target else { return Ok(()) };

        let progress = target.handle.progress();
        let count = progress.high_watermark().get() - progress.log_start().get();
        if count == 0 {
            return Ok(());
        }

        let from = progress.log_start().plus(self.rng.below(count));
        match self.read(&target, from).await {
            Err(error) if !self.is_explained(&target, from, &error) => {
                Err(target.describe(&format!("cannot read offset {from}: {error}")))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Whether a fault or a concurrent change explains the failure of a read.
    fn is_explained(&self, target: &Target, from: Offset, error: &ReadError) -> bool {
        let checker = self.env.checker();
        match error {
            ReadError::OffsetOutOfRange { .. } => from < checker.log(target.handle.id()).start,
            ReadError::Corrupt(_) | ReadError::Io(_) => target.replica.disk.has_failed(),
            ReadError::Closed | ReadError::Archive(ArchiveError::Unavailable { .. }) => true,
            ReadError::Cold(_) | ReadError::Archive(ArchiveError::Damaged { .. }) => false,
        }
    }

    /// Reads all retained records of a replica in a healthy cluster.
    pub(super) async fn read_all(&mut self, target: &Target) -> Result<(), String> {
        let partition = target.handle.id();
        let end = self.env.checker().log(partition).end;

        let mut next = Offset::ZERO;
        while next < end {
            let result = self.read(target, next).await;
            let log_start = self.env.checker().log(partition).start;
            next = match result {
                Ok(read_end) => read_end,
                Err(_) if next < log_start => log_start,
                Err(error) => {
                    return Err(target.describe(&format!("cannot read offset {next}: {error}")));
                }
            };
        }
        Ok(())
    }

    /// Reads some batches, compares them with the log, and returns their end.
    async fn read(&mut self, target: &Target, from: Offset) -> Result<Offset, ReadError> {
        let partition = target.handle.id();
        let bytes_max = pick(&mut self.rng, &[1, 1_000, 100_000]);
        let reader = if one_in(&mut self.rng, 2) {
            ColdReader::sequential("client")
        } else {
            ColdReader::random("client")
        };

        let is_cold = from < target.handle.released_end();
        let handle = target.handle.clone();
        let job = move || handle.read(from, bytes_max);
        let reading = Box::pin(target.node.read(&reader, Some(deadline(&target.node)), job));
        let batches = target.response(reading).await.ok_or(ReadError::Closed)??;

        let context = &self.env.context;
        let event = if is_cold { Event::ColdRead } else { Event::Read };
        context.count(event, format_args!("node {} reads {partition} at {from}", target.node.id));

        let checked = self.env.checker().log(partition).check_batches(from, &batches);
        checked.map_err(|what| {
            context.violated(target.describe(&what));
            ReadError::Closed
        })
    }
}
