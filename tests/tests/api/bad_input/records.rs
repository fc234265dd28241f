//! Tests: the records of an uncompressed batch. The broker validates them, so that readers never
//! encounter an invalid record.

use anyhow::Result;
use quipu_types::ErrorCode::{self, CorruptBatch, InvalidTimestamp};

use crate::api::bad_input::batch::{Batch, zigzag};
use crate::api::bad_input::bench::Bench;
use crate::api::bad_input::catalogue::{Catalogue, Want};
use crate::api::bad_input::victim::Victim;

pub(crate) async fn run(bench: &Bench, catalogue: &mut Catalogue) -> Result<()> {
    catalogue.family("record");
    let mut victim = Victim::create(bench, "bad.records", &[]).await?;
    for (name, count, section) in good() {
        let bytes = Batch::with_section(count, &section).done();
        victim.case(catalogue, name, Want::Accepted, bytes).await?;
    }
    for (name, code, count, section) in bad() {
        victim.case(catalogue, name, code, Batch::with_section(count, &section).done()).await?;
    }
    catalogue.note("the log end", victim.is_end_unchanged().await);
    Ok(())
}

/// A record built field by field. Fields that are not overridden are valid.
#[derive(Clone, Debug)]
struct Raw {
    attributes: u8,
    time: Vec<u8>,
    offset: Vec<u8>,
    key: Vec<u8>,
    value: Vec<u8>,
    headers: Vec<u8>,
    /// Added to the length field.
    length_error: i64,
}

impl Raw {
    fn at(offset: i64) -> Self {
        Self {
            attributes: 0,
            time: zigzag(0),
            offset: zigzag(offset),
            key: zigzag(-1),
            value: text(b"value"),
            headers: zigzag(0),
            length_error: 0,
        }
    }

    fn bytes(&self) -> Vec<u8> {
        let fields = [&self.time, &self.offset, &self.key, &self.value, &self.headers];
        let mut body = vec![self.attributes];
        body.extend(fields.into_iter().flatten());
        let length = i64::try_from(body.len()).expect("the record is small") + self.length_error;
        let mut out = zigzag(length);
        out.extend(body);
        out
    }
}

/// Prefixes bytes with their length.
fn text(bytes: &[u8]) -> Vec<u8> {
    let mut out = zigzag(i64::try_from(bytes.len()).expect("the text is short"));
    out.extend_from_slice(bytes);
    out
}

/// Encodes a header count followed by raw header fields, which may be invalid.
fn headers(count: i64, fields: &[Vec<u8>]) -> Vec<u8> {
    let mut out = zigzag(count);
    out.extend(fields.iter().flatten());
    out
}

fn record(change: impl FnOnce(&mut Raw)) -> Vec<u8> {
    let mut raw = Raw::at(0);
    change(&mut raw);
    raw.bytes()
}

fn good() -> Vec<(&'static str, i32, Vec<u8>)> {
    let most = vec![[text(b"k"), zigzag(-1)].concat(); 65_536];
    vec![
        ("a hand-built record", 1, record(|_| ())),
        ("two hand-built records", 2, [Raw::at(0).bytes(), Raw::at(1).bytes()].concat()),
        ("null key and null value", 1, record(|raw| raw.value = zigzag(-1))),
        ("the most headers", 1, record(|raw| raw.headers = headers(65_536, &most))),
        ("a timestamp before the base", 1, record(|raw| raw.time = zigzag(-5000))),
    ]
}

fn bad() -> Vec<(&'static str, ErrorCode, i32, Vec<u8>)> {
    let bad = |name, change: fn(&mut Raw)| (name, CorruptBatch, 1, record(change));
    let two = |first: i64, second: i64| [Raw::at(first).bytes(), Raw::at(second).bytes()].concat();
    let too_many = vec![[text(b"k"), zigzag(-1)].concat(); 65_537];
    let many = record(|raw| raw.headers = headers(65_537, &too_many));
    let mut cases = vec![
        bad("length one long", |raw| raw.length_error = 1),
        bad("length one short", |raw| raw.length_error = -1),
        bad("length below 0", |raw| raw.length_error = -1000),
        bad("length of a gigabyte", |raw| raw.length_error = 1 << 30),
        bad("attributes", |raw| raw.attributes = 1),
        bad("key length -2", |raw| raw.key = zigzag(-2)),
        bad("key beyond the record", |raw| raw.key = zigzag(1000)),
        bad("key of two gigabytes", |raw| raw.key = zigzag(i64::from(i32::MAX))),
        bad("value length -2", |raw| raw.value = zigzag(-2)),
        bad("value beyond the record", |raw| raw.value = zigzag(1000)),
        bad("value length of 40 bits", |raw| raw.value = zigzag(1 << 40)),
        bad("header count below 0", |raw| raw.headers = zigzag(-1)),
        bad("header count without headers", |raw| raw.headers = zigzag(3)),
        bad("header count of a million", |raw| raw.headers = zigzag(1_000_000)),
        bad("header key null", |raw| raw.headers = headers(1, &[zigzag(-1), zigzag(-1)])),
        bad("header key not UTF-8", |raw| {
            raw.headers = headers(1, &[text(&[0xC3, 0x28]), zigzag(-1)]);
        }),
        bad("header value length -2", |raw| raw.headers = headers(1, &[text(b"k"), zigzag(-2)])),
        bad("header value beyond the record", |raw| {
            raw.headers = headers(1, &[text(b"k"), zigzag(99)]);
        }),
        bad("bytes after the last header", |raw| raw.headers.extend([0, 0, 0])),
        bad("offset delta varint of 6 bytes", |raw| {
            raw.offset = vec![0x80, 0x80, 0x80, 0x80, 0x80, 0x00];
        }),
        bad("timestamp varint of 11 bytes", |raw| {
            raw.time = vec![0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x00];
        }),
        bad("length varint that never ends", |raw| {
            raw.headers = vec![0xFF; 4];
        }),
        ("one header too many", CorruptBatch, 1, many),
        ("offset delta from 1", CorruptBatch, 1, Raw::at(1).bytes()),
        ("offset delta below 0", CorruptBatch, 1, Raw::at(-1).bytes()),
        ("offset deltas repeated", CorruptBatch, 2, two(0, 0)),
        ("offset deltas with a gap", CorruptBatch, 2, two(0, 2)),
        ("offset deltas backwards", CorruptBatch, 2, two(1, 0)),
        ("a record missing", CorruptBatch, 2, [record(|_| ()), vec![0; 3]].concat()),
        ("garbage for records", CorruptBatch, 1, vec![0xA5; 64]),
        ("zeros for records", CorruptBatch, 1, vec![0; 64]),
    ];
    let times: [(&str, i64); 4] = [
        ("a timestamp after the largest", 1001),
        ("a timestamp before 1970", -crate::api::bad_input::batch::TIME - 1),
        ("the largest timestamp delta", i64::MAX),
        ("the smallest timestamp delta", i64::MIN),
    ];
    for (name, delta) in times {
        cases.push((name, InvalidTimestamp, 1, record(|raw| raw.time = zigzag(delta))));
    }
    cases
}
