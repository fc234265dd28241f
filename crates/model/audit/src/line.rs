//! A record as it is stored: `BODY,"prev":"HASH","hash":"HASH"}`. See `docs/formats/audit.md`.

use std::fmt::Write as _;

use quipu_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::chain::{ChainId, Hash, Head};
use crate::record::Record;

/// Maximum length of a stored line in bytes, without its line end.
pub const LINE_BYTES_MAX: usize = 256 * 1024;

pub(crate) const VERSION: u32 = 1;
const BEFORE_PREV: &str = ",\"prev\":\"";
const BEFORE_HASH: &str = "\",\"hash\":\"";
const END: &str = "\"}";
const ERROR_CHARS_MAX: usize = 200;
const HASH_DIGITS: usize = 64;
const LINK_BYTES: usize = BEFORE_PREV.len() + BEFORE_HASH.len() + END.len() + 2 * HASH_DIGITS;

/// Why bytes are not an audit record.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidLine {
    /// It is longer than [`LINE_BYTES_MAX`].
    #[error("the line is longer than the limit of {LINE_BYTES_MAX} bytes")]
    TooLong,
    /// It has a byte that no record has.
    #[error("byte {0} of the line is not printable ASCII")]
    NotPrintable(usize),
    /// Its end is not that of a record.
    #[error("the line does not end with the fields `prev` and `hash`")]
    NoLink,
    /// It was written by a newer release.
    #[error("the record has format version {0}, but this release reads {VERSION}; upgrade quipu")]
    UnknownVersion(u32),
    /// Its JSON is not that of a record.
    #[error("the line is not a valid record: {0}")]
    Malformed(String),
}

/// A parsed line. Parsing does not check the hash; [`Line::is_intact`] does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// Its chain.
    pub chain: ChainId,
    /// Its number in the chain, from 1.
    pub seq: u64,
    /// What it says.
    pub record: Record,
    /// The hash of its body, computed from the bytes that were parsed.
    pub digest: Hash,
    /// The hash of the previous record, as the line states it.
    pub prev: Hash,
    /// Its own hash, as the line states it.
    pub hash: Hash,
}

#[derive(Serialize)]
struct Body<'a> {
    v: u32,
    chain: ChainId,
    seq: u64,
    node: NodeId,
    #[serde(flatten)]
    record: &'a Record,
}

#[derive(Deserialize)]
struct Envelope {
    v: u32,
    chain: ChainId,
    seq: u64,
}

impl Line {
    /// Parses a line without its line end.
    ///
    /// # Errors
    /// The bytes are not a record of a known version.
    pub fn parse(bytes: &[u8]) -> Result<Self, InvalidLine> {
        let text = printable(bytes)?;
        let body_bytes = text.len().checked_sub(LINK_BYTES).ok_or(InvalidLine::NoLink)?;
        let (body, link) = text.split_at(body_bytes);
        let (prev, hash) = parse_link(link).ok_or(InvalidLine::NoLink)?;

        let Envelope { v, chain, seq } = serde_json::from_str(text).map_err(malformed)?;
        if v != VERSION {
            return Err(InvalidLine::UnknownVersion(v));
        }
        if seq == 0 {
            return Err(InvalidLine::Malformed("`seq` starts at 1".to_owned()));
        }

        let record = serde_json::from_str(text).map_err(malformed)?;
        Ok(Self { chain, seq, record, digest: Hash::of(body.as_bytes()), prev, hash })
    }

    /// Whether its hash matches its body and `prev`.
    #[must_use]
    pub fn is_intact(&self) -> bool {
        self.prev.link(self.digest) == self.hash
    }

    /// The head of the chain if this is its last record.
    #[must_use]
    pub const fn head(&self) -> Head {
        Head { chain: self.chain, seq: self.seq, hash: self.hash, time: self.record.time }
    }
}

pub(crate) fn encode(chain: ChainId, seq: u64, prev: Hash, record: &Record) -> (String, Hash) {
    let mut line = to_ascii_json(&Body { v: VERSION, chain, seq, node: chain.node, record });
    // Remove the closing brace, because the hashes follow as further fields.
    line.pop();
    let hash = prev.link(Hash::of(line.as_bytes()));
    (format!("{line}{BEFORE_PREV}{prev}{BEFORE_HASH}{hash}{END}"), hash)
}

/// JSON in which everything but printable ASCII is escaped, so that it is safe on a terminal and is
/// one line by every definition of a line.
pub(crate) fn to_ascii_json(value: &impl Serialize) -> String {
    let json = serde_json::to_string(value).expect("every key is a string");
    let mut ascii = String::with_capacity(json.len());
    for character in json.chars() {
        if matches!(character, ' '..='~') {
            ascii.push(character);
            continue;
        }
        for unit in character.encode_utf16(&mut [0; 2]) {
            write!(ascii, "\\u{unit:04x}").expect("a string accepts every write");
        }
    }
    ascii
}

pub(crate) fn printable(bytes: &[u8]) -> Result<&str, InvalidLine> {
    if bytes.len() > LINE_BYTES_MAX {
        return Err(InvalidLine::TooLong);
    }
    match bytes.iter().position(|byte| !matches!(byte, b' '..=b'~')) {
        Some(index) => Err(InvalidLine::NotPrintable(index + 1)),
        None => Ok(str::from_utf8(bytes).expect("ASCII is UTF-8")),
    }
}

pub(crate) fn malformed(error: serde_json::Error) -> InvalidLine {
    // The parser quotes its input, which may be long and may have escaped control characters.
    let printable = |character| if matches!(character, ' '..='~') { character } else { '?' };
    InvalidLine::Malformed(error.to_string().chars().take(ERROR_CHARS_MAX).map(printable).collect())
}

fn parse_link(link: &str) -> Option<(Hash, Hash)> {
    let (prev, hash) =
        link.strip_prefix(BEFORE_PREV)?.strip_suffix(END)?.split_once(BEFORE_HASH)?;
    Some((prev.parse().ok()?, hash.parse().ok()?))
}
