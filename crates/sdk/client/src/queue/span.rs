//! A range of offsets in one partition, as an operator writes it.

use std::fmt;
use std::ops::Range;
use std::str::FromStr;

use quipu_types::ErrorCode;
use quipu_types::queue::QueueError;

use super::calls::rejected;
use crate::{Error, Result};

/// Consecutive records of one partition. Its text is `0@42` for one record, `0@100..9000` for the
/// offsets 100 to 8999, or `0@100..` for all from 100 on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Span {
    /// The partition.
    pub partition: u32,
    /// The offsets. An open range ends at `u64::MAX`.
    pub offsets: Range<u64>,
}

impl Span {
    /// All records of a partition.
    #[must_use]
    pub const fn whole(partition: u32) -> Self {
        Self { partition, offsets: 0..u64::MAX }
    }
}

impl fmt::Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { start, end } = self.offsets;
        write!(f, "{}@{start}", self.partition)?;
        match end {
            u64::MAX => f.write_str(".."),
            _ if end.checked_sub(start) == Some(1) => Ok(()),
            _ => write!(f, "..{end}"),
        }
    }
}

impl FromStr for Span {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let malformed = |why: &str| {
            let excerpt = format!("{text:.64}");
            Error::local(ErrorCode::Malformed, format!("{excerpt:?} {why}"))
        };
        let span = parse(text).ok_or_else(|| {
            malformed("is not a position or a range: write 0@42, 0@100..9000 or 0@100..")
        })?;

        let Range { start, end } = span.offsets;
        if start > end {
            return Err(rejected(QueueError::ReversedRange { start, end }));
        }
        if start == end {
            return Err(malformed("is empty, because a range excludes its end"));
        }
        Ok(span)
    }
}

fn parse(text: &str) -> Option<Span> {
    let (partition, offsets) = text.split_once('@')?;
    let number = |text: &str| text.parse::<u64>().ok();
    let offsets = match offsets.split_once("..") {
        Some((start, "")) => number(start)?..u64::MAX,
        Some((start, end)) => number(start)?..number(end)?,
        None => number(offsets)?..number(offsets)?.checked_add(1)?,
    };
    Some(Span { partition: partition.parse().ok()?, offsets })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_or_a_range_is_parsed_and_any_other_text_is_rejected() {
        for (text, offsets) in [("3@42", 42..43), ("3@1..9", 1..9), ("3@1..", 1..u64::MAX)] {
            assert_eq!(text.parse::<Span>().unwrap(), Span { partition: 3, offsets });
            assert_eq!(text.parse::<Span>().unwrap().to_string(), text);
        }
        for text in ["", "42", "0@", "@1", "0@-1", "0@9..1", "0@1..1", "0@18446744073709551615"] {
            let error = text.parse::<Span>().unwrap_err();
            assert_eq!(error.code(), Some(ErrorCode::Malformed), "{text}");
        }
    }
}
