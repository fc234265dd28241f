//! Audit records, exports and heads.

use std::collections::BTreeMap;

use quipu_audit::export::{Events, Header, Writer};
use quipu_audit::{Anchor, Chain, ChainId, FileVerifier, Kind, Line, Outcome, Record};
use quipu_types::{NodeId, TimestampMs};

use crate::{Seed, Verdict};

const CHAIN: ChainId = ChainId { node: NodeId::new(1), started: TimestampMs::new(0), random: 7 };

/// The input is a file. It is also used as a name in a record.
pub(crate) fn run(input: &[u8]) -> Verdict {
    let text = String::from_utf8_lossy(input);
    for line in Chain::new(CHAIN).append(record(&text)) {
        assert!(Line::parse(line.as_bytes()).is_ok_and(|line| line.is_intact()), "{line}");
    }
    let mut verifier = FileVerifier::new(Anchor::find_all(&text));
    for bytes in input.strip_suffix(b"\n").unwrap_or(input).split(|byte| *byte == b'\n') {
        if let Some(line) = verifier.push(bytes) {
            assert!(verifier.events().in_record(&line.record).all(|it| it.offset < u64::MAX));
        }
    }
    let report = verifier.finish();
    for finding in &report.findings {
        let message = finding.to_string();
        assert!(message.len() < 1000 && !message.contains(char::is_control), "{message}");
    }
    Verdict::when(report.findings.is_empty())
}

fn record(principal: &str) -> Record {
    let principal = Some(principal.to_owned());
    Record { principal, ..Record::new(TimestampMs::new(0), Kind::Login, Outcome::Ok) }
}

pub(crate) fn seeds() -> Vec<Seed> {
    let mut chain = Chain::new(CHAIN);
    let lines = ["ana", "bo", "cy"].map(|name| chain.append(record(name))).concat();
    let spans = BTreeMap::from([(CHAIN, 1..=3)]);
    let mut export = Writer::new(Header::default(), &Events::default(), spans);
    for bytes in lines.iter().map(String::as_bytes) {
        let line = Line::parse(bytes).expect("the line was just encoded");
        export.push(&line, bytes, line.seq == 1);
    }
    vec![("ok-records", lines.join("\n").into_bytes()), ("ok-export", export.finish().0)]
}
