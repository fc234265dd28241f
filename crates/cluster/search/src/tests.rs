use std::ops::Range;

use bytes::{Bytes, BytesMut};
use quipu_partition::ReadError;
use quipu_types::record::{BatchBuilder, BatchHeader, Codec, Record, RecordHeader};
use quipu_types::{Offset, PartitionId, PartitionIndex, TimestampMs, TopicId};

use crate::index::{Index, RANGE_OFFSETS};
use crate::scan::Scan;
use crate::*;

const PARTITION: PartitionId =
    PartitionId::new(TopicId::from_bytes([7; 16]), PartitionIndex::new(3));

fn record(headers: &[(&str, &str)], value: impl Into<Bytes>) -> Record {
    let header =
        |(key, value): &(&str, &str)| RecordHeader::new(*key, Some((*value).to_owned().into()));
    let headers = headers.iter().map(header).collect();
    Record { headers, value: Some(value.into()), ..Record::default() }
}

/// The event with the id `E-n` and the correlation id `C-n`.
fn numbered(n: u64) -> Record {
    record(&[("ce_id", &format!("E-{n}")), ("ce_correlationid", &format!("C-{n}"))], "{}")
}

fn by_id(id: &str) -> SearchKey {
    SearchKey::EventId(id.to_owned())
}

fn by_correlation(id: &str) -> SearchKey {
    SearchKey::CorrelationId(id.to_owned())
}

/// Partition 3 of the topic `fees`, and the index of its node.
#[derive(Default)]
struct Log {
    batches: Vec<(Range<Offset>, Bytes)>,
    start: Offset,
    end: Offset,
    index: Index,
}

/// The sum of the pages of a search.
#[derive(Default)]
struct Searched {
    events: Vec<FoundEvent>,
    pages: usize,
    records_read: u64,
    undecodable_batches: u32,
}

impl Searched {
    fn offsets(&self) -> Vec<u64> {
        self.events.iter().map(|event| event.offset.get()).collect()
    }
}

impl Log {
    fn numbered(count: u64, per_batch: usize) -> Self {
        let mut log = Self::default();
        let records: Vec<_> = (0..count).map(numbered).collect();
        records.chunks(per_batch).for_each(|batch| log.append(batch));
        log
    }

    fn append(&mut self, records: &[Record]) {
        let mut builder = BatchBuilder::new(TimestampMs::new(0));
        records.iter().for_each(|record| builder.push(record).unwrap());
        let batch = quipu_compression::finish(builder, Codec::Lz4).unwrap();
        let mut bytes = BytesMut::from(&batch.bytes()[..]);
        let header = BatchHeader { base_offset: self.end, ..*batch.header() };
        header.encode_into(&mut bytes);
        self.batches.push((self.end..header.end_offset(), bytes.freeze()));
        self.end = header.end_offset();
    }

    fn search(&mut self, key: &SearchKey) -> Searched {
        self.search_in(key, 0..self.end.get())
    }

    fn search_in(&mut self, key: &SearchKey, offsets: Range<u64>) -> Searched {
        let (log_start, high_watermark) = (self.start, self.end);
        let read = |from: Offset, _: usize| {
            if from < log_start {
                return Err(ReadError::OffsetOutOfRange { from, log_start, high_watermark });
            }
            let batches = self.batches.iter().skip_while(|(offsets, _)| offsets.end <= from);
            Ok(batches.take(3).map(|(_, bytes)| bytes.clone()).collect())
        };
        let (mut from, end) = (Offset::new(offsets.start), Offset::new(offsets.end));
        let mut searched = Searched::default();
        while from < end {
            let scan = Scan::new("fees", PARTITION, key, from..end, usize::MAX);
            let page = scan.run(&mut self.index, read).unwrap().page;
            assert!(from < page.next && page.next <= end, "{from}..{}", page.next);
            from = page.next;
            searched.pages += 1;
            searched.records_read += page.records_read;
            searched.undecodable_batches += page.undecodable_batches;
            searched.events.extend(page.events);
        }
        searched
    }
}

#[test]
fn a_second_search_reads_only_the_range_with_the_event() {
    for per_batch in [1, 100] {
        let mut log = Log::numbered(10_000, per_batch);
        let first = log.search(&by_correlation("C-17"));
        assert_eq!((first.offsets(), first.records_read), (vec![17], 10_000));
        let second = log.search(&by_id("E-5000"));
        assert_eq!(second.offsets(), [5_000]);
        assert!(second.records_read <= 2 * RANGE_OFFSETS + 200, "{}", second.records_read);
        assert!(log.search(&by_id("C-5000")).events.is_empty(), "it is no event id");
    }
}

#[test]
fn few_filters_match_an_id_that_is_absent() {
    let mut log = Log::numbered(RANGE_OFFSETS, 128);
    log.search(&by_id("E-1"));
    let is_read = |n: &u32| log.search(&by_id(&format!("absent-{n}"))).records_read > 0;
    let false_positives = (0..2_000).filter(is_read).count();
    assert!(false_positives < 25, "{false_positives} of 2,000");
}

#[test]
fn only_the_records_that_were_appended_since_the_last_search_are_read() {
    let mut log = Log::numbered(10, 5);
    assert!(log.search(&by_id("E-10")).events.is_empty());
    log.append(&[numbered(10)]);
    let again = log.search(&by_id("E-10"));
    assert_eq!((again.offsets(), again.records_read), (vec![10], 1));
}

#[test]
fn no_event_is_missed_whichever_parts_are_indexed_or_evicted() {
    for bytes_max in [0, 8 << 10, 1 << 20] {
        let mut log = Log { index: Index::with_limit(bytes_max), ..Log::numbered(3_500, 37) };
        for round in 0..150 {
            let start = round * 811 % 3_400;
            let end = (start + 1 + round * 397 % 900).min(3_500);
            let wanted = start + round * 131 % (end - start);
            let found = log.search_in(&by_id(&format!("E-{wanted}")), start..end);
            assert_eq!(found.offsets(), [wanted], "{start}..{end}");
        }
    }
}

#[test]
fn the_oldest_filters_are_removed_at_the_memory_limit() {
    let index = Index::with_limit(8 << 10);
    let mut log = Log { index, ..Log::numbered(4 * RANGE_OFFSETS, 128) };
    log.search(&by_id("absent"));
    let mut read = |offsets| log.search_in(&by_id("absent"), offsets).records_read;
    assert_eq!(read(2 * RANGE_OFFSETS..4 * RANGE_OFFSETS), 0);
    assert_eq!(read(0..2 * RANGE_OFFSETS), 2 * RANGE_OFFSETS);
}

#[test]
fn a_page_ends_after_a_bounded_amount_of_work_or_of_events() {
    let mut large = Log::default();
    (0..20).for_each(|_| large.append(&[record(&[], vec![b'x'; 1 << 20])]));
    assert_eq!(large.search(&by_id("absent")).pages, 3, "compression does not hide the work");

    let mut chain = Log::default();
    chain.append(&vec![record(&[("ce_correlationid", "C-1")], "{}"); 5_000]);
    let found = chain.search(&by_correlation("C-1"));
    assert_eq!(found.offsets(), Vec::from_iter(0..5_000));
    assert!(found.pages > 2, "{}", found.pages);
}

#[test]
fn records_that_retention_deleted_are_skipped() {
    let mut log = Log { start: Offset::new(25), ..Log::numbered(40, 10) };
    assert!(log.search(&by_id("E-24")).events.is_empty());
    assert_eq!(log.search(&by_id("E-25")).offsets(), [25]);
}

#[test]
fn a_batch_that_cannot_be_decoded_is_reported_by_every_search() {
    let mut log = Log::numbered(30, 10);
    let mut cut = BytesMut::from(&log.batches[1].1[..]);
    cut.truncate(cut.len() - 1);
    log.batches[1].1 = cut.freeze();
    for (id, offsets) in [("E-25", vec![25]), ("absent", vec![]), ("E-5", vec![5])] {
        let found = log.search(&by_id(id));
        assert_eq!((found.offsets(), found.undecodable_batches), (offsets, 1), "{id}");
    }
}

#[test]
fn an_event_without_an_id_is_found_by_its_position_with_its_copies() {
    let mut log = Log::numbered(5, 5);
    let letter =
        [("quipu-dlq-topic", "fees"), ("quipu-dlq-partition", "3"), ("quipu-dlq-offset", "5")];
    log.append(&[record(&[], r#"{"type":"Fee","id":5}"#), record(&[], "other")]);
    log.search(&by_id("absent"));
    let found = log.search(&by_correlation("fees/3@5")).events;
    assert_eq!((found.len(), &*found[0].id), (1, "fees/3@5"));
    assert_eq!(found[0].event_type.as_deref(), Some("Fee"));
    log.append(&[record(&letter, "{}"), record(&[("quipu-redrive-origin", "fees/3@5")], "{}")]);
    assert_eq!(log.search(&by_id("fees/3@5")).offsets(), [5, 7, 8]);
    for other in ["fees/3@4", "fees/3@05", "fees/2@5", "fees/3@99"] {
        assert!(log.search(&by_id(other)).events.is_empty(), "{other}");
    }
}

#[test]
fn the_ids_are_read_by_the_rules_of_the_envelope() {
    let event = r#"{"specversion":"1.0","type":"Fee","id":"in-value","correlationid":"C-1"}"#;
    let in_header = ("ce_id", "in-header");
    let structured = ("content-type", "Application/CloudEvents+JSON");
    let prefixed = [&[0, 0, 0, 0, 42], event.as_bytes()].concat();
    let deep = format!(r#"{{"id":"deep","data":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
    let cases = [
        (record(&[structured, in_header], event), Some("in-value")),
        (record(&[("ce_type", "Fee"), in_header], event), Some("in-header")),
        (record(&[], prefixed), Some("in-value")),
        (record(&[in_header], &[0_u8, 0, 0, 0, 42, 2][..]), Some("in-header")),
        (record(&[], event), Some("in-value")),
        (record(&[], r#"{"type":"Fee","id":"no envelope"}"#), None),
        (record(&[structured], deep), Some("deep")),
        (record(&[structured], &event[..30]), None),
        (record(&[structured], r#"["1.0","id","c","c","s","t"]"#), None),
        (record(&[("ce_id", "")], "{}"), None),
        (record(&[("ce_id", &"x".repeat(ID_BYTES_MAX + 1))], "{}"), None),
    ];
    for (at, (record, id)) in cases.iter().enumerate() {
        let attributes = Attributes::of(&record.headers, record.value.as_deref().unwrap());
        assert_eq!(attributes.id.as_deref(), *id, "case {at}");
    }
}

#[test]
fn a_found_event_is_small_whatever_its_headers_are() {
    let long = "é".repeat(2_000);
    let mut hostile = record(&[("ce_correlationid", "C-1"), ("ce_source", &long)], "{}");
    let own = |n| RecordHeader::new(format!("quipu-{n}-{long}"), Some(long.clone().into()));
    hostile.headers.extend((0..100).map(own));
    let mut log = Log::default();
    log.append(&[hostile]);
    let event = log.search(&by_correlation("C-1")).events.remove(0);
    assert_eq!((event.source, event.headers.len()), (None, 24));
    assert!(event.headers.iter().all(|(key, value)| key.len() <= 256 && value.len() == 256));
}
