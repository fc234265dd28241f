//! The rows of labelled streams, against a fold of the log.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use quipu_partition::Partition;
use quipu_types::record::{Record, RecordHeader};
use quipu_types::stream::{
    Counts, Expected, Filter, Found, Hold, ID_HEADER, LABEL_HEADER, Labelled, Order, Query, Write,
};
use quipu_types::{LeaderEpoch, Offset, TimestampMs};
use tempfile::TempDir;

use super::{ID, log, open};
use crate::database::Database;
use crate::error::Result;
use crate::index::Role;
use crate::kind::Kind;
use crate::streams::StreamRows;
use crate::tests::archived_copy;

const NOW: TimestampMs = TimestampMs::new(1_000_000);

struct Store {
    partition: Partition,
    events: BTreeMap<String, Vec<(Offset, Record)>>,
}

impl Store {
    fn new() -> Self {
        Self { partition: log(&[]), events: BTreeMap::new() }
    }

    /// Appends `count` events. An empty `label` stands for none.
    fn append(&mut self, name: &str, count: usize, label: &'static str) {
        let mut events = vec![Record::default(); count];
        for (id, event) in events.iter_mut().enumerate() {
            event.headers.push(RecordHeader::new(ID_HEADER, Some(id.to_string().into())));
        }
        if !label.is_empty() {
            events[count - 1].headers.push(RecordHeader::new(LABEL_HEADER, Some(label.into())));
        }
        self.write(&Write::append(name.to_owned(), Expected::Any, events).unwrap());
    }

    /// The time of a write is its first offset.
    fn write(&mut self, write: &Write) {
        let start = self.partition.handle().progress().high_watermark();
        let now = TimestampMs::new(i64::try_from(start.get()).unwrap());
        let events = self.events.entry(write.stream().to_owned()).or_default();
        let batch = write.batch(events.len() as u64, now).unwrap();
        for (at, event) in (0..).zip(batch.records_of(batch.section())) {
            events.push((start.plus(at), event.unwrap().1));
        }
        self.partition.apply_append(LeaderEpoch::new(1), &batch).unwrap().unwrap();
        self.partition.publish();
    }

    fn trim(&mut self, to: u64) {
        self.partition.apply_trim(Offset::new(to)).unwrap();
        self.partition.publish();
        for events in self.events.values_mut() {
            events.retain(|(offset, _)| offset.get() >= to);
        }
    }

    fn look_up<T>(
        &self,
        database: &Database,
        find: impl FnOnce(&StreamRows<'_>) -> Result<T>,
    ) -> T {
        let handle = self.partition.handle();
        let found = database.with(Kind::Streams, ID, |index| {
            while index.step(&handle, Role::Leader)? > 0 || index.prune(&handle)? {}
            find(&StreamRows(index))
        });
        found.unwrap()
    }

    /// The results of all calls for a query, and the number of calls.
    fn answer(&self, database: &Database, mut query: Query) -> (Vec<Labelled>, Counts, usize) {
        let mut streams = Vec::new();
        let mut counts = Counts::default();
        let mut calls = 0;
        loop {
            let scanned = self.look_up(database, |rows| rows.scan(&query, NOW));
            calls += 1;
            streams.extend(scanned.unnamed);
            for count in scanned.found.counts.labels {
                counts.add(count);
            }
            query.cursor = scanned.found.cursor;
            if query.cursor.is_none() {
                return (streams, counts, calls);
            }
        }
    }

    fn check(&self, database: &Database) {
        let done = Filter { words: vec!["done".to_owned()], ..Filter::default() };
        for filter in [Filter::default(), Filter::open(), done] {
            let all = self.events.values().filter_map(|events| Labelled::fold(events));
            let mut expected = Vec::from_iter(all.filter(filter.matcher(NOW)));
            expected.sort_by_key(|stream| stream.first_offset);
            let mut found = Found { now: NOW, ..Found::default() };
            for stream in &expected {
                found.count(stream.label.clone());
            }

            for order in [Order::OldestFirst, Order::NewestFirst] {
                let count = Query { filter: filter.clone(), order, ..Query::default() };
                let list = Query { streams_max: Some(7), ..count.clone() };
                assert_eq!(self.answer(database, count).1, found.counts, "{filter:?} {order:?}");
                assert_eq!(self.answer(database, list).0, expected, "{filter:?} {order:?}");
                expected.reverse();
            }
        }
    }
}

#[test]
fn lists_and_counts_equal_a_fold_of_the_log() {
    let lives: [[&str; 3]; 7] = [
        ["open 5 new", "", "closed - done"],
        ["open 5 new", "stuck - paused", ""],
        ["closed - done", "open 5 late", "closed - undone"],
        ["closed - done", "", "open 5 late"],
        ["closed - failed", "closed - done", ""],
        ["", "open -", ""],
        ["", "", ""],
    ];
    let dir = TempDir::new().unwrap();
    let database = open(&dir);
    let mut store = Store::new();
    for (round, count) in [250, 1, 2].into_iter().enumerate() {
        for number in 0..42_usize {
            store.append(&number.to_string(), count, lives[number % 7][round]);
        }
        store.check(&database);
    }

    store.write(&Write::delete("21".to_owned(), Expected::Any, "end".to_owned()).unwrap());
    for log_start in [0, 10, 3_600] {
        store.trim(log_start);
        store.check(&database);
    }
    store.check(&open(&TempDir::new().unwrap()));
}

#[test]
fn a_stream_gets_its_first_label_without_a_read_of_the_archive() {
    let dir = TempDir::new().unwrap();
    let database = open(&dir);
    let mut store = Store::new();
    store.append("a", 1, "");
    store.append("b", 1, "");
    let copy = archived_copy(&mut store.partition, 1);
    store.check(&database);

    store.partition = copy;
    store.append("b", 1, "open");
    store.check(&database);
}

#[test]
fn closed_streams_are_counted_without_reading_their_rows() {
    let mut store = Store::new();
    for number in 0..8_200 {
        store.append(&number.to_string(), 1, "closed - done");
    }
    let dir = TempDir::new().unwrap();
    let database = open(&dir);

    for (older, expected_calls) in [(None, 1), (Some(std::time::Duration::ZERO), 2)] {
        let query = Query { filter: Filter { older, ..Filter::default() }, ..Query::default() };
        let (_, counts, calls) = store.answer(&database, query);
        assert_eq!((counts.total(), calls), (8_200, expected_calls));
    }
}

#[test]
fn the_floor_is_the_first_stream_that_is_open_or_has_closed_recently() {
    let mut store = Store::new();
    store.append("long", 1_000, "open");
    for name in ["a", "b", "c", "d"] {
        store.append(name, 1_000, "closed");
    }
    store.append("stuck", 1, "stuck");
    store.append("long", 1, "closed");
    let dir = TempDir::new().unwrap();
    let database = open(&dir);

    for (now, to, expected) in
        [(5_100, 5_002, Some(0)), (5_101, 5_002, Some(5_000)), (5_101, 5_000, None)]
    {
        let hold = Hold::new(Some(100), TimestampMs::new(now));
        let mut step = ControlFlow::Continue(Offset::ZERO..Offset::new(to));
        while let ControlFlow::Continue(rest) = step {
            step = store.look_up(&database, |rows| rows.first_held(rest, hold));
        }
        assert_eq!(step, ControlFlow::Break(expected.map(Offset::new)), "{now} {to}");
    }
}
