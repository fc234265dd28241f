use quipu_delivery::{Command, Index as _, Reply, Target, row_source};
use quipu_kv::IndexLocation;
use quipu_partition::Partition;
use quipu_types::queue::{DUE_HEADER, TicketHash};
use quipu_types::record::{BatchBuilder, Record, RecordHeader, ValidatedBatch};
use quipu_types::transaction::{Enlistment, ParticipantCommand, TransactionKey, TransactionResult};
use quipu_types::{
    LeaderEpoch, PartitionId, PartitionIndex, ProducerEpoch, ProducerId, Sequence, ShardId,
    TimestampMs, TopicId,
};
use tempfile::TempDir;

use super::*;
use crate::database::Database;
use crate::tests::{archived_copy, empty_partition};

const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(0));
const EPOCH: LeaderEpoch = LeaderEpoch::new(1);
const NOW: TimestampMs = TimestampMs::new(1);
/// A record of this size takes a step of its own.
const LARGE_BYTES: usize = 300 << 10;

struct Replica {
    partition: Partition,
    database: Database,
    _dir: TempDir,
}

impl Replica {
    fn new() -> Self {
        let partition = empty_partition(ID);
        let dir = TempDir::new().unwrap();
        let database = Database::new(IndexLocation::Dir(dir.path().into()));
        Self { partition, database, _dir: dir }
    }

    fn with_large_delays(count: usize) -> Self {
        let mut replica = Self::new();
        for _ in 0..count {
            replica.append(&delayed(LARGE_BYTES));
        }
        replica
    }

    fn append(&mut self, batch: &ValidatedBatch) {
        self.partition.apply_append(EPOCH, batch).unwrap().unwrap();
        self.partition.publish();
    }

    fn cancel(&mut self) {
        let targets = vec![(TimestampMs::new(9_000), Target::Ticket(TicketHash::new([7; 32])))];
        let reply = self.partition.apply_to_queues(EPOCH, &Command::Cancel { now: NOW, targets });
        assert_eq!(reply.unwrap(), Reply::Done);
        self.partition.publish();
    }

    fn transact(&mut self, command: ParticipantCommand) {
        assert!(self.partition.apply_to_transactions(EPOCH, NOW, command).unwrap());
        self.partition.publish();
    }

    /// The offsets that have rows, after at most one step.
    fn sources(&self, needed: Range<u64>) -> Result<Vec<u64>> {
        let needed = Offset::new(needed.start)..Offset::new(needed.end);
        let handle = self.partition.handle();
        let all = self.database.with(Kind::Delays, ID, |index| {
            read(index, &handle, &needed, |rows| Ok(rows.scan(&[], &[u8::MAX], usize::MAX)?))
        })?;
        Ok(all.iter().map(|(_, value)| row_source(value).unwrap().get()).collect())
    }
}

fn delayed(value_bytes: usize) -> ValidatedBatch {
    let headers = vec![RecordHeader::new(DUE_HEADER, Some("9000".into()))];
    let value = Some(vec![0_u8; value_bytes].into());
    let mut batch = BatchBuilder::new(NOW);
    batch.push(&Record { timestamp: NOW, value, headers, ..Record::default() }).unwrap();
    batch.finish_plain()
}

#[test]
fn a_reader_waits_for_a_deleted_index_and_misses_no_row() {
    let replica = Replica::with_large_delays(2);
    for _ in 0..2 {
        assert_eq!(replica.sources(0..2), Err(IndexError::Indexing { lag: 1 }));
        assert_eq!(replica.sources(0..2), Ok(vec![0, 1]));
        replica.database.delete().unwrap();
    }
}

#[test]
fn only_the_reader_that_goes_below_the_coverage_waits() {
    let replica = Replica::with_large_delays(3);
    assert_eq!(replica.sources(2..3), Ok(vec![2]));

    assert_eq!(replica.sources(1..3), Err(IndexError::Indexing { lag: 1 }));
    assert_eq!(replica.sources(2..3), Ok(vec![0, 2]));
    assert_eq!(replica.sources(1..3), Ok(vec![0, 1, 2]));
}

#[test]
fn a_back_fill_reads_the_archive_only_if_its_records_are_needed() {
    let mut replica = Replica::new();
    replica.append(&delayed(1));
    replica.partition = archived_copy(&mut replica.partition, 1);
    replica.append(&delayed(1));
    replica.append(&delayed(1));

    assert_eq!(replica.sources(2..3), Ok(vec![2]));
    assert_eq!(replica.sources(1..3), Ok(vec![1, 2]));
    assert!(matches!(replica.sources(0..3), Err(IndexError::Cold { .. })));
}

#[test]
fn a_back_fill_keeps_the_later_of_two_cancellations() {
    let mut replica = Replica::new();
    replica.cancel();
    replica.cancel();

    assert_eq!(replica.sources(1..2), Ok(vec![1]));
    assert_eq!(replica.sources(0..2), Ok(vec![1]));
}

#[test]
fn a_transaction_holds_back_the_row_of_its_delay_but_not_of_a_later_cancellation() {
    for (result, expected) in
        [(TransactionResult::Commit, vec![0, 1]), (TransactionResult::Abort, vec![1])]
    {
        let key = TransactionKey { producer: ProducerId::new(1), number: 1 };
        let epoch = ProducerEpoch::new(0);
        let enlistment = Enlistment { key, epoch, coordinator: ShardId::new(1) };
        let mut batch = delayed(1);
        batch.set_producer(key.producer, epoch, Sequence::new(0)).unwrap();
        batch.set_transactional();

        let mut replica = Replica::new();
        replica.transact(ParticipantCommand::Enlist(enlistment));
        replica.append(&batch);
        replica.cancel();
        assert_eq!(replica.sources(0..2), Ok(vec![1]));

        replica.transact(ParticipantCommand::End(key, result));
        assert_eq!(replica.sources(0..2), Ok(expected));
    }
}

#[test]
fn the_rows_of_trimmed_delays_are_pruned() {
    let mut replica = Replica::new();
    replica.append(&delayed(1));
    replica.append(&delayed(1));
    assert_eq!(replica.sources(0..2), Ok(vec![0, 1]));

    replica.partition.apply_trim(Offset::new(1)).unwrap();
    replica.partition.publish();
    assert_eq!(replica.sources(0..2), Ok(vec![0, 1]), "a census can still count it as lost");

    let handle = replica.partition.handle();
    replica.database.with(Kind::Delays, ID, |index| index.prune(&handle)).unwrap();
    assert_eq!(replica.sources(0..2), Ok(vec![1]));
}
