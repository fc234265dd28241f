//! Chains and exports, intact and tampered with.

use std::collections::BTreeMap;

use quipu_types::{NodeId, TimestampMs};

use crate::Problem::{
    ChainMissing, Changed, Conflict, ExportDamaged, HeadMismatch, Missing, OutOfOrder,
    StartMissing, TailCut, Unconfirmed, Unlinked,
};
use crate::export::{Event, Events, Header, Writer};
use crate::{
    Anchor, Chain, ChainId, FileVerifier, Hash, InvalidLine, Kind, LINE_BYTES_MAX, Line,
    OffsetRange, Outcome, Problem, Record, Report, Verifier,
};

const PAGE: &str = include_str!("../../../../docs/formats/audit.md");
/// 2026-12-27T09:00Z.
const STARTED: i64 = 1_798_362_000_000;
const ID: ChainId =
    ChainId { node: NodeId::new(3), started: TimestampMs::new(STARTED), random: 0x9f2c_41d0 };
const NOTHING_DELETED: i64 = i64::MIN;

fn record(second: i64, principal: &str) -> Record {
    let time = TimestampMs::new(STARTED + 1000 * second);
    Record { principal: Some(principal.into()), ..Record::new(time, Kind::Login, Outcome::Ok) }
}

fn chain_of(id: ChainId, names: &[&str]) -> Vec<String> {
    let mut chain = Chain::new(id);
    (1..).zip(names).flat_map(|(second, name)| chain.append(record(second, name))).collect()
}

fn genuine() -> Vec<String> {
    chain_of(ID, &["a", "b", "c", "d", "e", "f"])
}

/// The same chain with another second record, and with all hashes recomputed.
fn forged() -> Vec<String> {
    chain_of(ID, &["a", "X", "c", "d", "e", "f"])
}

fn parse(line: &str) -> Line {
    Line::parse(line.as_bytes()).unwrap()
}

fn anchor(seq: usize) -> Anchor {
    parse(&genuine()[seq - 1]).head().anchor()
}

fn pick(numbers: &[usize]) -> Vec<String> {
    numbers.iter().map(|seq| genuine()[seq - 1].clone()).collect()
}

/// Verifies lines against the genuine head.
fn verify(lines: &[String], deletable_before: i64) -> Report {
    let mut verifier = Verifier::new(TimestampMs::new(deletable_before));
    verifier.expect_head(parse(&genuine()[5]).head());
    for line in lines {
        verifier.push(line.as_bytes(), "here");
    }
    verifier.finish()
}

#[test]
fn a_start_without_a_stop_before_it_is_counted_and_is_no_defect() {
    let (mut chain, mut verifier) = (Chain::new(ID), FileVerifier::new([]));
    for operation in ["Start", "Stop", "Start", "Start", "Stop", "Start"] {
        let event = Record { kind: Kind::Node, operation: Some(operation.into()), ..record(1, "") };
        for line in [event, record(2, "ana")].into_iter().flat_map(|it| chain.append(it)) {
            verifier.push(line.as_bytes());
        }
    }
    let report = verifier.finish();
    assert_eq!((report.unclean_stops, report.findings), (1, vec![]));
}

fn verify_file(text: &str, heads: &[Anchor]) -> Report {
    let mut verifier = FileVerifier::new(heads.iter().copied());
    for line in text.lines() {
        verifier.push(line.as_bytes());
    }
    verifier.finish()
}

fn found(report: &Report) -> Vec<(Problem, u64, u64)> {
    report.findings.iter().map(|it| (it.problem, it.first, it.last)).collect()
}

fn export(lines: &[String], selected: &[u64]) -> String {
    let spans = BTreeMap::from([(ID, selected[0]..=u64::MAX)]);
    let mut writer = Writer::new(Header::default(), &Events::default(), spans);
    for text in lines {
        let line = parse(text);
        writer.push(&line, text.as_bytes(), selected.contains(&line.seq));
    }
    String::from_utf8(writer.finish().0).unwrap()
}

/// Edits the lines of an export, and recomputes its checksum.
fn edited(export: &str, edit: impl FnOnce(&mut Vec<String>)) -> String {
    let mut lines: Vec<String> = export.lines().map(str::to_owned).collect();
    lines.pop();
    edit(&mut lines);
    let text = lines.join("\n") + "\n";
    format!("{text}{{\"end\":\"{}\"}}\n", Hash::of(text.as_bytes()))
}

#[test]
fn the_examples_of_the_formats_page_are_what_the_code_writes() {
    let topic_id = "019b5c3e-7a10-7c52-9d41-6f0e8a2b7c11";
    let publish = Record {
        since: Some(TimestampMs::new(STARTED + 2000)),
        kind: Kind::Publish,
        action: Some("publish:complaints".into()),
        topic: Some("complaints".into()),
        topic_id: Some(topic_id.into()),
        ranges: vec![OffsetRange { partition: 0, start: 40, end: 43 }],
        ..record(60, "intake")
    };
    let mut chain = Chain::new(ID);
    let lines = [record(1, "intake"), publish, record(61, "corp/ana")].map(|it| chain.append(it));
    let lines = lines.concat();
    let mut events = Events::default();
    events.insert(Event {
        topic: "complaints".into(),
        topic_id: topic_id.into(),
        partition: 0,
        offset: 41,
        id: "E-17".into(),
        r#type: Some("ComplaintFiled".into()),
    });
    let header = Header {
        cluster: "5b1e0c52-3f7d-4a86-b0c4-2d9e7f61a843".into(),
        created: TimestampMs::new(STARTED + 3_600_000),
        correlation: Some("C-991".into()),
        ..Header::default()
    };
    let mut writer = Writer::new(header, &events, BTreeMap::from([(ID, 2..=3)]));
    for text in &lines {
        let line = parse(text);
        writer.push(&line, text.as_bytes(), events.in_record(&line.record).next().is_some());
    }
    for example in [lines.join("\n") + "\n", String::from_utf8(writer.finish().0).unwrap()] {
        assert!(PAGE.contains(&format!("```json\n{example}```")), "{example}");
        assert_eq!(found(&verify_file(&example, &[])), []);
    }
}

#[test]
fn any_name_stays_within_one_line_of_printable_ascii() {
    let name = "a\n\r\0\x1b[2J\x7f\u{85}\u{2028}\u{202e}😀\",\"hash\":\"";
    let lines = chain_of(ID, &[name]);
    assert!(lines[0].bytes().all(|byte| matches!(byte, b' '..=b'~')), "{}", lines[0]);
    assert_eq!(parse(&lines[0]).record, record(1, name));
}

#[test]
fn the_largest_record_fits_the_limit_and_keeps_all_its_ranges() {
    let long = || Some("\0".repeat(20_000));
    let range = OffsetRange { partition: u32::MAX, start: u64::MAX - 1, end: u64::MAX };
    let largest = Record {
        principal: long(),
        credential: long(),
        address: long(),
        action: long(),
        operation: long(),
        rule: long(),
        ticket: long(),
        trace: long(),
        detail: long(),
        topic: long(),
        topic_id: long(),
        group: Some("€".repeat(20_000)),
        ranges: vec![range; 2001],
        ..Record::new(TimestampMs::new(i64::MAX), Kind::Read, Outcome::Ok)
    };
    let lines = Chain::new(ID).append(largest);
    let ranges: Vec<_> = lines.iter().map(|line| parse(line).record.ranges.len()).collect();
    assert_eq!(ranges, [1000, 1000, 1]);
    assert_eq!(Line::parse(&vec![b' '; LINE_BYTES_MAX + 1]), Err(InvalidLine::TooLong));
}

#[test]
fn a_newer_version_is_rejected_by_name() {
    let newer = genuine()[0].replace("\"v\":1", "\"v\":2");
    assert_eq!(Line::parse(newer.as_bytes()), Err(InvalidLine::UnknownVersion(2)));
}

#[test]
fn interleaved_chains_and_exact_repeats_are_intact() {
    let other = chain_of(ChainId { random: 1, ..ID }, &["x", "y"]);
    let lines =
        [&pick(&[1, 2, 3]), &other[..1], &pick(&[2, 3, 4, 1, 5, 6, 6]), &other[1..]].concat();
    let report = verify(&lines, NOTHING_DELETED);
    assert_eq!((found(&report), report.repeats, report.heads_matched), (vec![], 4, 1));
    let chains: Vec<_> = report.chains.iter().map(|it| (it.records, it.confirmed)).collect();
    assert_eq!(chains, [(2, 0), (6, 6)]);
}

#[test]
fn a_change_of_any_byte_is_reported_with_the_chain_and_the_number() {
    for (seq, index) in [(1, 0), (3, 2), (6, 5)] {
        let mut lines = genuine();
        let original = lines[index].clone().into_bytes();
        for at in 0..original.len() {
            let mut bytes = original.clone();
            bytes[at] ^= 1;
            lines[index] = String::from_utf8(bytes).unwrap();
            let findings = verify(&lines, NOTHING_DELETED).findings;
            let is_named = findings.iter().any(|it| it.chain == Some(ID) && it.first == seq);
            assert!(is_named, "{}: {findings:?}", lines[index]);
        }
    }
    let mut lines = genuine();
    lines[2] = lines[2].replace("\"c\"", "\"X\"");
    assert_eq!(found(&verify(&lines, NOTHING_DELETED)), [(Changed, 3, 3)]);
}

#[test]
fn removed_swapped_and_cut_records_are_distinguished() {
    let check = |numbers: &[usize]| found(&verify(&pick(numbers), NOTHING_DELETED));
    assert_eq!(check(&[1, 2, 5, 6]), [(Missing, 3, 4)]);
    assert_eq!(check(&[1, 2, 4, 3, 5, 6]), [(OutOfOrder, 3, 3)]);
    assert_eq!(check(&[2, 1, 3, 4, 5, 6]), [(OutOfOrder, 1, 1)]);
    assert_eq!(check(&[1, 5, 3, 6]), [(Missing, 2, 2), (Missing, 4, 4), (OutOfOrder, 3, 3)]);
    assert_eq!(check(&[1, 2, 3, 4]), [(TailCut, 5, 6)]);
    assert_eq!(check(&[3, 4, 5, 6]), [(StartMissing, 1, 2)]);
    assert_eq!(check(&[]), [(ChainMissing, 1, 6)]);
}

#[test]
fn recomputed_hashes_are_found_by_the_next_record_or_by_the_head() {
    let check = |lines: &[String]| found(&verify(lines, NOTHING_DELETED));
    let (genuine, forged) = (genuine(), forged());
    assert_eq!(check(&[&forged[..2], &genuine[2..]].concat()), [(Unlinked, 3, 3)]);
    assert_eq!(check(&[&genuine, &forged[1..2]].concat()), [(Conflict, 2, 2)]);
    assert_eq!(check(&forged), [(HeadMismatch, 6, 6)]);
}

#[test]
fn only_records_that_are_old_enough_may_have_been_deleted_by_retention() {
    let check = |numbers: &[usize], before| found(&verify(&pick(numbers), before));
    assert_eq!(check(&[4, 5, 6], STARTED + 3500), []);
    assert_eq!(check(&[4, 5, 6], STARTED), [(StartMissing, 1, 3)]);
    assert_eq!(check(&[], STARTED + 6001), []);
    assert_eq!(check(&[], STARTED + 6000), [(ChainMissing, 1, 6)]);
    // The node repeated records whose originals are deleted.
    assert_eq!(check(&[4, 5, 2, 3, 4, 5, 6], STARTED + 3500), []);
    assert_eq!(check(&[4, 3, 5, 6], STARTED + 3500), [(OutOfOrder, 3, 3)]);
    let inserted = [&pick(&[4]), &forged()[2..3], &pick(&[4, 5, 6])].concat();
    assert_eq!(found(&verify(&inserted, STARTED + 3500)), [(OutOfOrder, 3, 3)]);
}

#[test]
fn the_number_of_findings_is_bounded() {
    let report = verify(&vec!["x".to_owned(); 1000], i64::MAX);
    assert_eq!((report.findings.len(), report.findings_omitted), (100, 900));
}

#[test]
fn a_plain_file_shows_a_cut_tail_only_with_a_head() {
    let cut = pick(&[2, 3, 4]).join("\n");
    assert_eq!(found(&verify_file(&cut, &[])), []);
    assert_eq!(found(&verify_file(&cut, &[anchor(1), anchor(6)])), [(TailCut, 5, 6)]);
}

#[test]
fn heads_are_found_in_text_and_in_json() {
    let text = format!("INFO audit head={} x\n{{\"head\":\"{}\"}} 3-1-2:1:0", anchor(1), anchor(2));
    assert_eq!(Vec::from_iter(Anchor::find_all(&text)), [anchor(1), anchor(2)]);
}

#[test]
fn an_export_hides_the_other_records_and_any_later_head_confirms_it() {
    let text = export(&pick(&[1, 2, 3, 2, 3, 4, 5, 6]), &[2, 4]);
    assert_eq!(text.matches("\"principal\"").count(), 2, "{text}");
    for heads in [&[][..], &[anchor(4)], &[anchor(1), anchor(5)], &[anchor(6)]] {
        assert_eq!(found(&verify_file(&text, heads)), []);
    }
    assert_eq!(found(&verify_file(&text, &[anchor(3)])), [(Unconfirmed, 4, 4)]);
}

#[test]
fn an_event_that_is_listed_under_another_topic_than_its_record_is_a_defect() {
    let publish = Record {
        topic: Some("cases".into()),
        topic_id: Some("id".into()),
        ranges: vec![OffsetRange { partition: 0, start: 0, end: 1 }],
        ..record(1, "a")
    };
    let text = export(&Chain::new(ID).append(publish), &[1]);
    let listed_under = |topic: &str| {
        let event = format!(
            r#"{{"event":{{"topic":"{topic}","topic_id":"id","partition":0,"offset":0,"id":"e"}}}}"#
        );
        found(&verify_file(&edited(&text, |lines| lines.insert(1, event)), &[]))
    };
    assert_eq!(listed_under("cases"), []);
    assert_eq!(listed_under("sealed"), [(ExportDamaged, 0, 0)]);
}

#[test]
fn an_export_of_many_omitted_records_has_lines_within_the_limit() {
    let text = export(&chain_of(ID, &["a"; 2002]), &[1]);
    assert_eq!(text.matches("omitted").count(), 3);
    assert_eq!(found(&verify_file(&text, &[])), []);
}

#[test]
fn an_export_without_any_one_of_its_lines_fails() {
    let text = export(&genuine(), &[2, 4]);
    for line in text.split_inclusive('\n') {
        assert_ne!(found(&verify_file(&text.replace(line, ""), &[])), [], "{line}");
    }
    let cut = edited(&text, |lines| drop(lines.drain(3..5)));
    assert_eq!(found(&verify_file(&cut, &[])), [(TailCut, 4, 6)]);
    let emptied = edited(&text, |lines| drop(lines.drain(1..5)));
    assert_eq!(found(&verify_file(&emptied, &[])), [(ChainMissing, 1, 6)]);
    assert_eq!(found(&verify_file(&format!("{text}\n"), &[])), [(ExportDamaged, 0, 0)]);
}

#[test]
fn a_defect_of_the_log_is_also_one_of_its_export() {
    assert_eq!(found(&verify_file(&export(&pick(&[1, 2, 4, 5]), &[1]), &[])), [(Missing, 3, 3)]);
}

#[test]
fn a_forged_export_is_consistent_but_no_genuine_head_confirms_it() {
    let text = export(&forged(), &[2]);
    assert_eq!(found(&verify_file(&text, &[])), []);
    assert_eq!(
        found(&verify_file(&text, &[anchor(5)])),
        [(HeadMismatch, 5, 5), (Unconfirmed, 2, 2)]
    );
    let short = export(&forged()[..4], &[2]);
    assert_eq!(found(&verify_file(&short, &[anchor(5)])), [(Unconfirmed, 2, 2)]);
}

#[test]
fn a_forged_record_cannot_pose_as_a_repeat_of_an_omitted_one() {
    let Line { prev, digest, hash, .. } = parse(&forged()[1]);
    let text = edited(&export(&genuine(), &[4]), |lines| {
        let chain = "9-1-00000000";
        let omitted =
            format!(r#""chain":"{chain}","seq":2,"prev":"{prev}","digests":["{digest}"]"#);
        lines.push(format!("{{\"omitted\":{{{omitted}}}}}"));
        lines.push(format!("{{\"head\":\"{chain}:2:{hash}\"}}"));
        lines.push(forged()[1].clone());
    });
    assert_eq!(found(&verify_file(&text, &[anchor(6)])), [(ExportDamaged, 0, 0)]);
}
