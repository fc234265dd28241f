mod labelled;

use quipu_kv::IndexLocation;
use quipu_partition::Partition;
use quipu_types::dead_letters::REDRIVE_COUNT;
use quipu_types::record::{BatchBuilder, Record, RecordHeader, RecordsIter};
use quipu_types::stream::{Expected, ID_HEADER, Write};
use quipu_types::{LeaderEpoch, PartitionId, PartitionIndex, TimestampMs, TopicId};
use tempfile::TempDir;

use super::rows::read_batches;
use super::*;
use crate::database::Database;
use crate::tests::{archived_copy, empty_partition};

const ID: PartitionId = PartitionId::new(TopicId::from_bytes([1; 16]), PartitionIndex::new(0));

/// A log with one batch for each stream and number of events. An event's id is its revision.
fn log(batches: &[(&str, u64)]) -> Partition {
    let mut partition = empty_partition(ID);
    for (at, &(stream, count)) in batches.iter().enumerate() {
        let head: u64 = batches[..at].iter().filter(|it| it.0 == stream).map(|it| it.1).sum();
        let ids = (head + 1..=head + count)
            .map(|id| RecordHeader::new(ID_HEADER, Some(id.to_string().into())));
        let events = ids.map(|id| Record { headers: vec![id], ..Record::default() }).collect();
        let write = Write::append(stream.to_owned(), Expected::Any, events).unwrap();
        let batch = write.batch(head, TimestampMs::new(1)).unwrap();
        partition.apply_append(LeaderEpoch::new(1), &batch).unwrap().unwrap();
    }
    partition.publish();
    partition
}

fn open(dir: &TempDir) -> Database {
    Database::new(IndexLocation::Dir(dir.path().into()))
}

/// A directory with the flushed index of a log.
fn indexed(partition: &Partition) -> TempDir {
    let dir = TempDir::new().unwrap();
    let database = open(&dir);
    heads(&database, partition, Role::Leader).unwrap();
    database.flush().unwrap();
    dir
}

/// The heads of the streams `a` and `b`, after indexing and pruning.
fn heads(database: &Database, partition: &Partition, role: Role) -> Result<[u64; 2]> {
    database.with(Kind::Streams, ID, |index| {
        while index.step(&partition.handle(), role)? > 0 || index.prune(&partition.handle())? {}
        Ok([StreamRows(index).head("a")?.revision, StreamRows(index).head("b")?.revision])
    })
}

fn rows(database: &Database) -> usize {
    database
        .with(Kind::Streams, ID, |index| {
            Ok(index.table.range(&[], vec![u8::MAX], usize::MAX)?.len())
        })
        .unwrap()
}

#[test]
fn a_restart_continues_at_the_end_of_the_index() {
    let long = log(&[("a", 1_000); 20]);
    let lag = |dir| {
        open(&dir)
            .with(Kind::Streams, ID, |index| index.step(&long.handle(), Role::Leader))
            .unwrap()
    };
    assert!(lag(TempDir::new().unwrap()) > 0);
    assert_eq!(lag(indexed(&long)), 0);
}

#[test]
fn rows_of_lost_events_are_discarded() {
    let (shorter, other) = (log(&[("a", 2)]), log(&[("a", 2), ("a", 3)]));
    for (now, role, expected) in [
        (&shorter, Role::Follower, [2, 3]),
        (&shorter, Role::Leader, [2, 0]),
        (&other, Role::Follower, [5, 0]),
    ] {
        let dir = indexed(&log(&[("a", 2), ("b", 3)]));
        assert_eq!(heads(&open(&dir), now, role), Ok(expected));
    }
}

#[test]
fn rows_of_archived_events_are_recognised_without_a_load_and_kept_during_one() {
    let mut source = log(&[("a", 2), ("b", 3)]);
    let same = archived_copy(&mut source, 1);
    let other = archived_copy(&mut log(&[("a", 5)]), 2);
    let dir = indexed(&source);
    let database = open(&dir);

    assert!(matches!(heads(&database, &other, Role::Leader), Err(IndexError::Cold { .. })));
    assert_eq!(heads(&database, &same, Role::Leader), Ok([2, 3]));
}

#[test]
fn trimmed_events_do_not_count_and_their_rows_are_deleted() {
    let batches = [("b", 1), ("a", 1_000), ("a", 1_000)];
    let mut partition = log(&batches);
    let dir = indexed(&partition);
    let database = open(&dir);
    for (first, rows_left) in [(7, 4_005), (1_901, 202)] {
        partition.apply_trim(Offset::new(first)).unwrap();
        partition.publish();
        assert_eq!(heads(&database, &partition, Role::Leader), Ok([2_000, 0]));
        let offset = database.with(Kind::Streams, ID, |index| StreamRows(index).offset("a", 1));
        assert_eq!(offset, Ok(None));
        let retained =
            database.with(Kind::Streams, ID, |index| StreamRows(index).first_retained("a", 1));
        assert_eq!(retained, Ok(first));
        let find = |id: u64| {
            database
                .with(Kind::Streams, ID, |index| {
                    StreamRows(index).find("a", id.to_string().as_bytes())
                })
                .unwrap()
        };
        assert_eq!([find(first - 1), find(first)], [None, Some((first, Offset::new(first)))]);
        assert_eq!(rows(&database), rows_left);
    }
    assert_eq!(heads(&database, &log(&batches), Role::Leader), Ok([2_000, 1]), "the trim was lost");
    database.retain(|_, _| false).unwrap();
    assert_eq!(rows(&database), 0);
}

#[test]
fn a_redriven_copy_does_not_change_its_stream() {
    let mut partition = log(&[("a", 2)]);
    let (header, section) =
        read_batches(&partition.handle(), Offset::ZERO, 0).unwrap().next().unwrap();
    let (_, mut copy) = RecordsIter::new(header, section).next().unwrap().unwrap();
    copy.headers.push(RecordHeader::new(REDRIVE_COUNT, Some("1".into())));
    let mut batch = BatchBuilder::new(copy.timestamp);
    batch.push(&copy).unwrap();
    partition.apply_append(LeaderEpoch::new(1), &batch.finish_plain()).unwrap().unwrap();
    partition.publish();
    assert_eq!(heads(&open(&TempDir::new().unwrap()), &partition, Role::Leader), Ok([2, 0]));
}

#[test]
fn a_damaged_database_is_rebuilt() {
    let partition = log(&[("a", 2), ("b", 3)]);
    for name in [".sst", "CURRENT", "MANIFEST"] {
        let dir = indexed(&partition);
        for file in std::fs::read_dir(&dir).unwrap().flatten() {
            if file.file_name().to_string_lossy().contains(name) {
                let mut bytes = std::fs::read(file.path()).unwrap();
                bytes[10] ^= 1;
                std::fs::write(file.path(), bytes).unwrap();
            }
        }
        let database = open(&dir);
        assert!(heads(&database, &partition, Role::Leader).is_err(), "{name}");
        database.restore().unwrap();
        assert_eq!(heads(&database, &partition, Role::Leader), Ok([2, 3]), "{name}");
    }
}
