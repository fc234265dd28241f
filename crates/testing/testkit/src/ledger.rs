//! Tracks acknowledged records and verifies that the log still contains them.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use bytes::Bytes;
use parking_lot::Mutex;
use quipu_client::{Client, Delivery, End, NewRecord, Record, Start};
use quipu_types::Effect;

use crate::until;

/// Number of distinct keys. The records of each key must stay in order.
const KEYS: u64 = 64;
/// Name of the header that holds a record's number.
const NUMBER: &str = "n";
/// Timeout for the log to become readable again after a fault.
const READ_WAIT: Duration = Duration::from_secs(120);

/// Numbers records, remembers the partition and offset of each acknowledged one, and checks the log
/// against that list.
#[derive(Debug)]
pub struct Ledger {
    topic: String,
    lines: Vec<Bytes>,
    next: AtomicU64,
    acked: Mutex<HashMap<u64, (u32, u64)>>,
    /// Records that failed with effect `none`. They must not appear in the log.
    refused: Mutex<Vec<u64>>,
    failed: Mutex<Vec<String>>,
}

/// The result of comparing the log with the ledger.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// Acknowledged records.
    pub acked: u64,
    /// Records in the log. This can exceed `acked` if some outcomes were unknown.
    pub read: u64,
    /// Acknowledged records that are missing from the log.
    pub missing: u64,
    /// Number of extra copies of records in the log.
    pub duplicated: u64,
    /// A description of the first discrepancy of any kind.
    pub difference: Option<String>,
}

impl Ledger {
    /// A ledger for a topic; record `n` carries line `n` modulo the number of lines.
    #[must_use]
    pub fn new(topic: &str, lines: Vec<Bytes>) -> Self {
        Self {
            topic: topic.to_owned(),
            lines,
            next: AtomicU64::new(0),
            acked: Mutex::default(),
            refused: Mutex::default(),
            failed: Mutex::default(),
        }
    }

    /// The next record, with its number.
    pub fn record(&self) -> (u64, NewRecord) {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let record = NewRecord::new(self.topic.as_str(), self.line(number))
            .key(format!("key-{}", number % KEYS))
            .header(NUMBER, number.to_be_bytes().to_vec());
        (number, record)
    }

    fn line(&self, number: u64) -> Bytes {
        let count = u64::try_from(self.lines.len()).expect("a length fits in a u64");
        self.lines
            [usize::try_from(number % count).expect("the remainder is less than a usize length")]
        .clone()
    }

    /// Waits for a delivery and records its outcome. On success, returns the partition that stores
    /// the record.
    ///
    /// # Panics
    /// If another thread panicked while holding one of the ledger's locks.
    pub async fn settle(&self, number: u64, delivery: Delivery) -> Option<u32> {
        match delivery.await {
            Ok(receipt) => {
                let offset = receipt.offset.expect("a receipt for acks=quorum has an offset");
                let place = (receipt.partition, offset);
                self.acked.lock().insert(number, place);
                Some(receipt.partition)
            }
            Err(error) => {
                if error.effect() == Effect::None {
                    self.refused.lock().push(number);
                }
                self.failed.lock().push(format!("{number}: {error}"));
                None
            }
        }
    }

    /// The number of records acknowledged so far.
    ///
    /// # Panics
    /// If another thread panicked while holding one of the ledger's locks.
    pub fn acked(&self) -> usize {
        self.acked.lock().len()
    }

    /// Descriptions of the failed deliveries.
    ///
    /// # Panics
    /// If another thread panicked while holding one of the ledger's locks.
    pub fn failed(&self) -> Vec<String> {
        self.failed.lock().clone()
    }

    /// Reads the whole topic and compares it with the ledger. Every acknowledged record must be at
    /// its offset, exactly once, unchanged and in order within its key. Offsets must have no gaps,
    /// and the log must contain no rejected or unrecognized records.
    ///
    /// # Errors
    /// Returns the first discrepancy.
    ///
    /// # Panics
    /// If another thread panicked while holding one of the ledger's locks.
    pub async fn verify(&self, client: &Client) -> Result<Verdict> {
        let verdict = self.compare(client).await?;
        match verdict.difference {
            Some(difference) => bail!(difference),
            None => Ok(verdict),
        }
    }

    /// Like [`Self::verify`], but counts the discrepancies instead of failing.
    ///
    /// # Errors
    /// Fails if the topic cannot be read.
    ///
    /// # Panics
    /// If another thread panicked while holding one of the ledger's locks.
    pub async fn compare(&self, client: &Client) -> Result<Verdict> {
        let records =
            until("the topic to be read", READ_WAIT, || read_all(client, &self.topic)).await?;
        let acked = self.acked.lock().clone();
        let refused = self.refused.lock().clone();
        let mut verdict = Verdict {
            acked: u64::try_from(acked.len())?,
            read: u64::try_from(records.len())?,
            ..Verdict::default()
        };
        let places = self.scan_log(&records, &mut verdict)?;
        for (number, place) in &acked {
            match places.get(number) {
                None => {
                    verdict.missing += 1;
                    verdict.differs(format!("record {number}, acknowledged at {place:?}, is lost"));
                }
                Some(found) if found != place => {
                    verdict.differs(format!(
                        "record {number} was acknowledged at {place:?} but is at {found:?}"
                    ));
                }
                Some(_) => {}
            }
        }
        for number in refused.iter().filter(|number| places.contains_key(number)) {
            verdict.differs(format!("record {number} was rejected but is in the log"));
        }
        Ok(verdict)
    }

    /// Returns the partition and offset at which each record first occurs, and notes the problems
    /// that are visible in the log alone.
    fn scan_log(
        &self,
        records: &[Record],
        verdict: &mut Verdict,
    ) -> Result<HashMap<u64, (u32, u64)>> {
        let mut places: HashMap<u64, (u32, u64)> = HashMap::new();
        let mut next_offset: HashMap<u32, u64> = HashMap::new();
        let mut last_of_key: HashMap<&Bytes, u64> = HashMap::new();
        for record in records {
            let number = number_of(record)?;
            let place = (record.partition, record.offset);
            let expected = next_offset.entry(record.partition).or_default();
            if record.offset != *expected {
                verdict.differs(format!("gap: {place:?} follows {expected}"));
            }
            *expected = record.offset + 1;
            if let Some(earlier) = places.get(&number) {
                verdict.duplicated += 1;
                let text = format!("record {number} is stored twice, at {earlier:?} and {place:?}");
                verdict.differs(text);
            } else {
                places.insert(number, place);
            }
            if *record.value.as_ref().context("the record has no value")? != self.line(number) {
                verdict.differs(format!(
                    "record {number} at {place:?} has a different value than was sent"
                ));
            }
            let key = record.key.as_ref().context("the record has no key")?;
            if let Some(earlier) = last_of_key.insert(key, number).filter(|it| *it >= number) {
                verdict.differs(format!("record {number} follows {earlier} of the same key"));
            }
        }
        Ok(places)
    }
}

impl Verdict {
    fn differs(&mut self, difference: String) {
        self.difference.get_or_insert(difference);
    }
}

fn number_of(record: &Record) -> Result<u64> {
    let header = record.headers.iter().find(|header| header.key() == NUMBER);
    let value =
        header.and_then(|header| header.value()).context("the record has no number header")?;
    Ok(u64::from_be_bytes(
        value[..].try_into().context("the number header does not have eight bytes")?,
    ))
}

/// Reads all records that a topic currently contains.
///
/// # Errors
/// Returns any error of the client.
pub async fn read_all(client: &Client, topic: &str) -> Result<Vec<Record>> {
    let mut stream = client.replay(topic).from(Start::Earliest).until(End::Latest).open().await?;
    let mut records = Vec::new();
    while let Some(record) = stream.next().await {
        records.push(record?);
    }
    Ok(records)
}
