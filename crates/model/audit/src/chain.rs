//! The chain of one node's records: its id, its hashes, its head and its writer.

use std::fmt;
use std::str::FromStr;

use quipu_types::{NodeId, TimestampMs};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::record::{Record, rfc3339};

/// Maximum number of offset ranges in one record. Further ranges go into additional records, so
/// that each line stays below `LINE_BYTES_MAX`.
const RANGES_MAX: usize = 1000;

/// A chain id, a hash or a head is not well-formed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected {0}")]
pub struct InvalidText(&'static str);

/// The name of a chain: `NODE-STARTED-RANDOM`, such as `3-1798345000000-9f2c41d0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ChainId {
    /// The node that writes the chain.
    pub node: NodeId,
    /// When the chain was started. It shows whether retention can have deleted its first record.
    pub started: TimestampMs,
    /// Distinguishes the chains of a node whose clock was set back.
    pub random: u32,
}

/// A SHA-256 hash, written as 64 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Hash([u8; 32]);

/// The last record of a chain at some moment. Its hash depends on all earlier records.
/// Names of fields are persisted; never reuse one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    /// The chain.
    pub chain: ChainId,
    /// The number of the record, from 1.
    pub seq: u64,
    /// The record's hash.
    pub hash: Hash,
    /// The record's time.
    #[serde(with = "rfc3339")]
    pub time: TimestampMs,
}

/// A head without its time, written as `CHAIN:NUMBER:HASH`. It is what nodes log, and what a chain
/// is compared with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Anchor {
    /// The chain.
    pub chain: ChainId,
    /// The number of the record.
    pub seq: u64,
    /// The record's hash.
    pub hash: Hash,
}

/// Numbers and links the records of one chain. Clone it before a write that may fail: every line
/// that it returns must be stored, in order, or the chain has a gap.
#[derive(Clone, Debug)]
pub struct Chain {
    id: ChainId,
    head: Option<Head>,
}

impl Chain {
    /// Starts a chain. Its first record gets the number 1.
    #[must_use]
    pub const fn new(id: ChainId) -> Self {
        Self { id, head: None }
    }

    /// Continues a chain after its last record.
    #[must_use]
    pub const fn resume(head: Head) -> Self {
        Self { id: head.chain, head: Some(head) }
    }

    /// Adds a record, and returns the lines to store, without line ends: one line, or one for each
    /// 1,000 ranges. Texts above 1 KiB (`detail`: 8 KiB) are cut.
    #[must_use]
    pub fn append(&mut self, mut record: Record) -> Vec<String> {
        record.cut_long_texts();
        if record.ranges.len() <= RANGES_MAX {
            return vec![self.append_line(&record)];
        }

        let ranges = std::mem::take(&mut record.ranges);
        let mut lines = Vec::new();
        for part in ranges.chunks(RANGES_MAX) {
            lines.push(self.append_line(&Record { ranges: part.to_vec(), ..record.clone() }));
        }
        lines
    }

    fn append_line(&mut self, record: &Record) -> String {
        let seq = self.head.map_or(1, |head| head.seq.saturating_add(1));
        let prev = self.head.map_or(Hash::ZERO, |head| head.hash);
        let (line, hash) = crate::line::encode(self.id, seq, prev, record);
        self.head = Some(Head { chain: self.id, seq, hash, time: record.time });
        line
    }
}

impl Head {
    /// The head without its time.
    #[must_use]
    pub const fn anchor(&self) -> Anchor {
        Anchor { chain: self.chain, seq: self.seq, hash: self.hash }
    }
}

impl Anchor {
    /// Finds the heads in any text, such as a line of a node's log.
    pub fn find_all(text: &str) -> impl Iterator<Item = Self> {
        let is_separator = |it: char| !it.is_ascii_alphanumeric() && !matches!(it, '-' | ':');
        text.split(is_separator).filter_map(|word| word.parse().ok())
    }
}

impl Hash {
    /// What precedes the first record of a chain.
    pub const ZERO: Self = Self([0; 32]);

    /// The hash with these bytes.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    #[must_use]
    pub const fn to_bytes(self) -> [u8; 32] {
        self.0
    }

    /// The SHA-256 hash of `bytes`.
    #[must_use]
    pub fn of(bytes: &[u8]) -> Self {
        Self(Sha256::digest(bytes).into())
    }

    /// The hash of the record that follows this one and whose body has the hash `digest`.
    #[must_use]
    pub fn link(self, digest: Self) -> Self {
        Self(Sha256::new().chain_update(self.0).chain_update(digest.0).finalize().into())
    }
}

impl fmt::Display for Hash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(formatter, "{byte:02x}"))
    }
}

impl fmt::Debug for Hash {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl FromStr for Hash {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Self, InvalidText> {
        const INVALID: InvalidText = InvalidText("a hash of 64 lower-case hexadecimal digits");
        let digit = |byte: u8| match byte {
            b'0'..=b'9' => Ok(byte - b'0'),
            b'a'..=b'f' => Ok(byte - b'a' + 10),
            _ => Err(INVALID),
        };

        let mut bytes = [0; 32];
        if text.len() != 2 * bytes.len() {
            return Err(INVALID);
        }

        for (byte, pair) in bytes.iter_mut().zip(text.as_bytes().chunks(2)) {
            *byte = (digit(pair[0])? << 4) | digit(pair[1])?;
        }
        Ok(Self(bytes))
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}-{}-{:08x}", self.node.get(), self.started.get(), self.random)
    }
}

impl FromStr for ChainId {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Self, InvalidText> {
        const INVALID: InvalidText = InvalidText("a chain id such as 3-1798345000000-9f2c41d0");
        let (node, rest) = text.split_once('-').ok_or(INVALID)?;
        let (started, random) = rest.rsplit_once('-').ok_or(INVALID)?;
        let id = Self {
            node: NodeId::new(node.parse().map_err(|_| INVALID)?),
            started: TimestampMs::new(started.parse().map_err(|_| INVALID)?),
            random: u32::from_str_radix(random, 16).map_err(|_| INVALID)?,
        };

        // Only the form that `Display` writes is accepted, so that a chain has one name.
        if id.to_string() == text { Ok(id) } else { Err(INVALID) }
    }
}

/// `CHAIN:NUMBER:HASH`: the form that nodes log, and that `quipu audit verify --heads` searches for.
impl fmt::Display for Head {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.anchor(), formatter)
    }
}

impl fmt::Display for Anchor {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}:{}:{}", self.chain, self.seq, self.hash)
    }
}

impl FromStr for Anchor {
    type Err = InvalidText;

    fn from_str(text: &str) -> Result<Self, InvalidText> {
        const INVALID: InvalidText = InvalidText("a head of the form CHAIN:NUMBER:HASH");
        let (chain, rest) = text.split_once(':').ok_or(INVALID)?;
        let (seq, hash) = rest.split_once(':').ok_or(INVALID)?;
        let seq = seq.parse().ok().filter(|seq| *seq > 0).ok_or(INVALID)?;
        Ok(Self { chain: chain.parse()?, seq, hash: hash.parse()? })
    }
}

macro_rules! stored_as_text {
    ($($name:ident),*) => {$(
        impl From<$name> for String {
            fn from(value: $name) -> Self {
                value.to_string()
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidText;

            fn try_from(text: String) -> Result<Self, InvalidText> {
                text.parse()
            }
        }
    )*};
}

stored_as_text!(Anchor, ChainId, Hash);
