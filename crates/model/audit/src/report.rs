//! The result of a verification. Field names are those of `quipu audit verify -o json`.

use std::fmt;

use quipu_types::TimestampMs;
use serde::Serialize;

use crate::chain::{Anchor, ChainId};
use crate::record::rfc3339;

/// What a verification found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The chains, by node and start.
    pub chains: Vec<ChainSummary>,
    /// The first 100 defects. Without any, the records are consistent with each other and with the
    /// heads.
    pub findings: Vec<Finding>,
    /// The number of further defects.
    pub findings_omitted: u64,
    /// The number of records that were stored again, byte for byte. Nodes do that after a failure.
    pub repeats: u64,
    /// The number of records that the nodes reported as lost.
    pub lost: u64,
    /// The number of starts of a node that follow another start without a stop, as after a crash.
    pub unclean_stops: u64,
    /// The heads that matched a record.
    pub heads_matched: u64,
    /// The heads whose records were not among those read.
    #[serde(skip)]
    pub heads_not_compared: Vec<Anchor>,
}

/// What was read of one chain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ChainSummary {
    pub chain: ChainId,
    /// The number of its first record that was read. Earlier ones were not checked.
    pub first: u64,
    /// The time of the first record with content.
    #[serde(with = "rfc3339::optional")]
    pub first_time: Option<TimestampMs>,
    /// Its last record that was read.
    pub head: Anchor,
    /// The number of records with content. An export has only the hashes of the others.
    pub records: u64,
    /// The number of the last record with content, or 0.
    pub last_record: u64,
    /// The number of the last record that matched a head, or 0.
    pub confirmed: u64,
}

/// One defect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// What is wrong.
    pub problem: Problem,
    /// The chain, if it is known.
    pub chain: Option<ChainId>,
    /// The number of the first record concerned, or 0 without a chain.
    pub first: u64,
    /// The number of the last record concerned.
    pub last: u64,
    /// Where it was noticed, such as `line 7`, or why a line is unreadable.
    pub detail: Option<String>,
}

/// The kinds of defects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Problem {
    /// Something is not a record.
    Unreadable,
    /// A record does not match its own hash.
    Changed,
    /// A record does not name the hash of the record before it.
    Unlinked,
    /// Records are missing between two others.
    Missing,
    /// The first records are missing, and retention cannot have deleted them.
    StartMissing,
    /// The last records are missing, up to a head.
    TailCut,
    /// No record of a chain that has a head was found.
    ChainMissing,
    /// A record is stored after a later one.
    OutOfOrder,
    /// A record has the number of another one.
    Conflict,
    /// A record does not match a head.
    HeadMismatch,
    /// No head that was given covers these records of an export.
    Unconfirmed,
    /// An export is not as it was written.
    ExportDamaged,
}

impl Finding {
    pub(crate) const fn of(problem: Problem, chain: ChainId, first: u64, last: u64) -> Self {
        Self { problem, chain: Some(chain), first, last, detail: None }
    }

    pub(crate) fn without_chain(problem: Problem, detail: impl fmt::Display) -> Self {
        Self { problem, chain: None, first: 0, last: 0, detail: Some(detail.to_string()) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { problem, chain, first, last, detail } = self;
        match chain {
            Some(chain) if first == last => write!(formatter, "chain {chain}, record {first}: ")?,
            Some(chain) => write!(formatter, "chain {chain}, records {first} to {last}: ")?,
            None => {}
        }

        formatter.write_str(match problem {
            Problem::Unreadable => "not an audit record",
            Problem::Changed => "changed: the content does not match its hash",
            Problem::Unlinked => "not linked to the previous record: one of the two was replaced",
            Problem::Missing => "missing",
            Problem::StartMissing => "missing at the start, and too recent for retention",
            Problem::TailCut => "missing at the end: the chain is shorter than its head",
            Problem::ChainMissing => "the whole chain is missing",
            Problem::OutOfOrder => "out of order: stored after a later record",
            Problem::Conflict => "differs from an earlier record with the same number",
            Problem::HeadMismatch => "differs from the head: it or an earlier record was rewritten",
            Problem::Unconfirmed => "not covered by any of the given heads",
            Problem::ExportDamaged => "the export is damaged",
        })?;

        if let Some(detail) = detail {
            write!(formatter, " ({detail})")?;
        }
        Ok(())
    }
}
