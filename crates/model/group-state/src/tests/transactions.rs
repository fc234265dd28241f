//! Transactional ids, and the positions that transactions stage.

use quipu_types::limits::{TRANSACTION_PARTICIPANTS_MAX, TRANSACTIONAL_IDS_PER_SHARD_MAX};
use quipu_types::transaction::TransactionResult::{self, Abort, Commit};
use quipu_types::transaction::{Enlistment, ParticipantCommand, TransactionKey};
use quipu_types::{
    ErrorCode, LeaderEpoch, Offset, OperationError, PartitionId, PartitionIndex, ProducerEpoch,
    ProducerId, ShardId, TimestampMs,
};

use super::commands::topic;
use crate::transactions::{Producer, TransactionCommand, TransactionState};
use crate::{Command, GroupName, Groups, NewOffset, Outcome, Refusal, RowKey};

type Result<T> = std::result::Result<T, ErrorCode>;

#[derive(Default)]
struct Shard {
    groups: Groups,
    now: i64,
    issued: i64,
}

fn name(name: &str) -> GroupName {
    GroupName::new(name).unwrap()
}

fn partition(index: usize) -> PartitionId {
    PartitionId::new(topic(0), PartitionIndex::new(u32::try_from(index).unwrap()))
}

fn producer(id: i64, epoch: i16) -> Producer {
    (ProducerId::new(id), ProducerEpoch::new(epoch))
}

fn key(number: u64) -> TransactionKey {
    TransactionKey { producer: ProducerId::new(1), number }
}

fn at(offset: u64) -> Vec<(PartitionId, NewOffset)> {
    let (offset, leader_epoch) = (Offset::new(offset), LeaderEpoch::new(-1));
    vec![(partition(0), NewOffset { offset, leader_epoch, metadata: String::new() })]
}

impl Shard {
    fn apply(&mut self, command: Command) -> Result<Outcome> {
        self.groups.apply(TimestampMs::new(self.now), command).0.map_err(|it| it.code())
    }

    fn change(&mut self, command: TransactionCommand) -> Result<Outcome> {
        self.apply(Command::Transaction { id: name("t"), command })
    }

    fn init_id(&mut self, id: &str, current: Option<Producer>) -> Result<Producer> {
        self.issued += 1;
        let fresh = ProducerId::new(self.issued);
        let command = TransactionCommand::Init { timeout_ms: 9, current, fresh, foreign: None };
        let outcome = self.apply(Command::Transaction { id: name(id), command })?;
        let Outcome::Producer(producer) = outcome else { panic!("{outcome:?}") };
        Ok(producer)
    }

    fn init(&mut self, current: Option<Producer>) -> Result<Producer> {
        self.init_id("t", current)
    }

    fn add(&mut self, by: Producer, count: usize) -> Result<Outcome> {
        let partitions = (0..count).map(partition).collect();
        self.change(TransactionCommand::Add { by, partitions, group: None })
    }

    fn end(&mut self, by: Producer, number: Option<u64>, result: TransactionResult) -> Result<()> {
        self.change(TransactionCommand::End { by, number, result }).map(drop)
    }

    fn states(&self) -> Vec<TransactionState> {
        self.groups.transactions().unfinished().map(|(.., it)| it.state).collect()
    }

    fn participate(&mut self, command: ParticipantCommand) -> Result<()> {
        self.apply(Command::Participate { group: name("g"), command }).map(drop)
    }

    fn enlist(&mut self, number: u64) -> Result<()> {
        let (epoch, coordinator) = (ProducerEpoch::new(0), ShardId::new(1));
        self.participate(ParticipantCommand::Enlist(Enlistment {
            key: key(number),
            epoch,
            coordinator,
        }))
    }

    fn stage(&mut self, number: u64, offset: u64) -> Result<()> {
        let (group, key, epoch) = (name("g"), key(number), ProducerEpoch::new(0));
        self.apply(Command::Stage { group, key, epoch, member: None, offsets: at(offset) })
            .map(drop)
    }

    /// Ends a transaction in the group, and returns the group's position.
    fn position_after(&mut self, number: u64, result: TransactionResult) -> Option<u64> {
        self.participate(ParticipantCommand::End(key(number), result)).unwrap();
        Some(self.groups.group(&name("g"))?.offset(partition(0))?.offset.get())
    }
}

#[test]
fn a_result_is_final_and_the_next_transaction_waits_for_it() {
    let mut shard = Shard::default();
    assert_eq!(shard.add(producer(1, 0), 1), Err(ErrorCode::UnknownProducer));
    let by = shard.init(None).unwrap();
    assert_eq!(shard.end(by, None, Commit), Err(ErrorCode::WrongTransactionState));
    assert_eq!(shard.add(by, 1), Ok(Outcome::Transaction(key(1))));
    assert_eq!(shard.end(by, None, Commit), Ok(()));
    assert_eq!(shard.add(by, 1), Err(ErrorCode::TransactionBusy));
    let abort = TransactionCommand::Abort { key: None };
    assert_eq!(shard.change(abort), Err(ErrorCode::WrongTransactionState));
    shard.change(TransactionCommand::Ended { key: key(1) }).unwrap();
    assert_eq!(shard.end(by, None, Commit), Ok(()));
    assert_eq!(shard.end(by, None, Abort), Err(ErrorCode::WrongTransactionState));

    assert_eq!(shard.add(by, 1), Ok(Outcome::Transaction(key(2))));
    assert_eq!(shard.end(by, Some(1), Commit), Err(ErrorCode::WrongTransactionState));
    shard.change(TransactionCommand::Abort { key: Some(key(1)) }).unwrap_err();
    shard.change(TransactionCommand::Ended { key: key(1) }).unwrap();
    assert_eq!(shard.states(), [TransactionState::Open], "late commands have no effect");
    assert!(shard.add(by, TRANSACTION_PARTICIPANTS_MAX).is_ok());
    assert_eq!(shard.add(by, TRANSACTION_PARTICIPANTS_MAX + 1), Err(ErrorCode::InvalidTransaction));
}

#[test]
fn a_coordinator_that_has_forgotten_a_transaction_does_not_reuse_its_number() {
    let numbers = [5_000, 9_000].map(|now| {
        let mut shard = Shard { now, ..Shard::default() };
        let by = shard.init(None).unwrap();
        shard.add(by, 1)
    });
    assert_eq!(numbers, [5_000, 9_000].map(|it| Ok(Outcome::Transaction(key(it)))));
}

#[test]
fn a_producer_recovers_from_a_timeout_but_not_from_its_replacement() {
    let mut shard = Shard::default();
    let first = shard.init(None).unwrap();
    shard.add(first, 1).unwrap();
    shard.change(TransactionCommand::Abort { key: Some(key(1)) }).unwrap();
    assert_eq!(shard.states(), [TransactionState::Ending(Abort)]);
    assert_eq!(shard.end(first, None, Commit), Err(ErrorCode::ProducerFenced));
    assert_eq!(shard.init(Some(first)), Ok(producer(1, 1)));
    for _repeated in 0..2 {
        assert_eq!(shard.init(Some(producer(1, 1))), Ok(producer(1, 2)));
    }
    shard.change(TransactionCommand::Ended { key: key(1) }).unwrap();
    shard.add(producer(1, 2), 1).unwrap();
    assert_eq!(shard.init(None), Ok(producer(1, 3)));
    assert_eq!(shard.states(), [TransactionState::Ending(Abort)]);
    assert_eq!(shard.init(Some(producer(1, 2))), Err(ErrorCode::ProducerFenced));
    assert_eq!(shard.end(producer(1, 3), None, Abort), Err(ErrorCode::WrongTransactionState));
}

#[test]
fn a_producer_may_abort_after_a_timeout_or_an_operator_but_not_after_its_replacement() {
    let fresh = ProducerId::new(2);
    let replace = TransactionCommand::Init { timeout_ms: 9, current: None, fresh, foreign: None };
    for (cause, expected) in [
        (TransactionCommand::Abort { key: Some(key(1)) }, Ok(())),
        (TransactionCommand::Abort { key: None }, Ok(())),
        (replace, Err(ErrorCode::ProducerFenced)),
    ] {
        let mut shard = Shard::default();
        let by = shard.init(None).unwrap();
        shard.add(by, 1).unwrap();
        shard.change(cause).unwrap();

        assert_eq!(shard.end(by, None, Abort), expected);
        shard.change(TransactionCommand::Ended { key: key(1) }).unwrap();
        assert_eq!(shard.end(by, None, Abort), expected);
        assert_eq!(shard.end(by, None, Commit), Err(ErrorCode::ProducerFenced));
    }
}

#[test]
fn an_epoch_that_has_timed_out_adds_no_participant() {
    let expired = Refusal::EpochExpired { id: name("t") };
    let fenced = Refusal::Fenced { id: name("t") };
    for (has_aborted, group, expected) in [
        (false, None, &expired),
        (false, Some(name("g")), &fenced),
        (true, None, &expired),
        (true, Some(name("g")), &expired),
    ] {
        let mut shard = Shard::default();
        let by = shard.init(None).unwrap();
        shard.add(by, 1).unwrap();
        shard.change(TransactionCommand::Abort { key: Some(key(1)) }).unwrap();
        if has_aborted {
            shard.end(by, None, Abort).unwrap();
        }

        let command = TransactionCommand::Add { by, partitions: [partition(1)].into(), group };
        let add = Command::Transaction { id: name("t"), command };
        let refusal = shard.groups.apply(TimestampMs::new(0), add).0.unwrap_err();
        assert_eq!(refusal, *expected);
    }
}

#[test]
fn an_epoch_that_has_timed_out_does_not_abort_the_next_transaction() {
    let mut shard = Shard::default();
    let by = shard.init(None).unwrap();
    shard.add(by, 1).unwrap();
    shard.change(TransactionCommand::Abort { key: Some(key(1)) }).unwrap();
    shard.change(TransactionCommand::Ended { key: key(1) }).unwrap();

    let next = shard.init(Some(by)).unwrap();
    shard.add(next, 1).unwrap();
    assert_eq!(shard.end(by, None, Abort), Err(ErrorCode::WrongTransactionState));
    assert_eq!(shard.states(), [TransactionState::Open]);
}

#[test]
fn an_id_gets_a_new_producer_id_after_its_last_epoch() {
    for times_out in [false, true] {
        let mut shard = Shard::default();
        let last = (0..i16::MAX).map(|_| shard.init(None).unwrap()).last().unwrap();
        assert_eq!(last, producer(1, i16::MAX - 1));
        shard.add(last, 1).unwrap();
        if times_out {
            shard.change(TransactionCommand::Abort { key: None }).unwrap();
        }
        let next = shard.init(Some(last)).unwrap();
        assert_eq!(next, producer(shard.issued, 0));
        assert_eq!(shard.init(Some(last)), Ok(next));
        assert_eq!(shard.end(last, None, Commit), Err(ErrorCode::UnknownProducer));
    }
}

#[test]
fn a_new_id_evicts_only_one_that_has_been_idle_for_an_hour() {
    let mut shard = Shard::default();
    let busy = shard.init(None).unwrap();
    shard.add(busy, 1).unwrap();
    for number in 1..TRANSACTIONAL_IDS_PER_SHARD_MAX {
        shard.now += 1;
        shard.init_id(&number.to_string(), None).unwrap();
    }
    shard.groups.note_durable();
    shard.now = 3_600_000;
    assert_eq!(shard.init_id("new", None), Err(ErrorCode::TransactionBusy));
    shard.now += 1;
    shard.init_id("new", None).unwrap();
    assert_eq!(shard.groups.stale_rows()[0], (RowKey::Transaction(name("1")), None));
    assert_eq!(shard.states(), [TransactionState::Open]);
}

#[test]
fn a_staged_position_is_stored_only_by_the_commit_of_its_transaction() {
    let mut shard = Shard::default();
    assert_eq!(shard.stage(1, 10), Err(ErrorCode::NotInTransaction));
    shard.enlist(1).and_then(|()| shard.stage(1, 10)).unwrap();
    assert_eq!(shard.apply(Command::Delete { group: name("g") }), Err(ErrorCode::GroupNotEmpty));
    shard.now = 99;
    shard.apply(Command::Sweep { retention_ms: 1, gone: Vec::new() }).unwrap();
    shard.enlist(1).unwrap();
    assert_eq!(shard.position_after(1, Commit), Some(10));

    shard.enlist(2).and_then(|()| shard.stage(2, 20)).unwrap();
    assert_eq!(shard.enlist(1), Err(ErrorCode::NotInTransaction));
    assert_eq!(shard.stage(1, 11), Err(ErrorCode::NotInTransaction));
    assert_eq!(shard.position_after(1, Commit), Some(10));
    assert_eq!(shard.position_after(2, Abort), Some(10));

    shard.enlist(3).and_then(|()| shard.stage(3, 30)).unwrap();
    shard.apply(Command::Reset { group: name("g"), offsets: at(5), fence: false }).unwrap();
    assert_eq!(shard.position_after(3, Commit), Some(5), "a later reset wins");
}
