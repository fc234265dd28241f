//! Feeds readings to tracks.

use super::track::{Counter, Reading};
use super::*;

const START: u32 = 100_000;

fn time(step: u32) -> i64 {
    i64::from(START + step) * SUMMARY_STEP_MS
}

fn reading(step: u32, total: u64, waiting: Option<u64>) -> Reading {
    let counter = Counter { at_ms: time(step), total, basis: 0 };
    Reading { parts: 1, counter, waiting, age_ms: 0 }
}

fn topic(number: u64) -> TopicId {
    TopicId::from_bytes(u128::from(number).to_be_bytes())
}

#[test]
fn a_counter_that_goes_back_or_changes_its_basis_leaves_a_gap() {
    let mut track = Track::new(START);
    let counters = [(900, 0), (930, 0), (0, 0), (15, 0), (9_000, 1), (9_000, 1)];
    for (step, (total, basis)) in (0_u32..).zip(counters) {
        let mut reading = reading(step, total, None);
        reading.counter.basis = basis;
        track.observe(START + step, reading);
    }
    let rates = track.rate.series(Window::recent(START + 6));
    assert_eq!(format!("{:?}", &rates[54..]), "[NaN, 2.0, NaN, 1.0, NaN, 0.0]");
}

#[test]
fn a_start_is_exact_only_if_it_was_seen() {
    let mut track = Track::new(START);
    for (step, age_ms, expected, case) in [
        (0, 20_000, Some((0, false)), "behind at the first reading"),
        (1, 1_000, None, "caught up"),
        (2, 16_000, Some((2, true)), "fell behind"),
        (20, 286_000, Some((2, true)), "a record waited throughout a gap"),
        (40, 20_000, Some((40, false)), "may have caught up in a gap"),
    ] {
        track.observe(START + step, Reading { age_ms, ..reading(step, 0, Some(5)) });
        let expected = expected.map(|(step, is_exact)| Since { at_ms: time(step), is_exact });
        assert_eq!(track.since, expected, "{case}");
    }
}

#[test]
fn a_new_topic_keeps_the_past_of_its_group_and_an_unknown_lag_is_a_gap() {
    let history = History::default();
    for (number, steps) in [(1, 0..3_u32), (2, 1..2)] {
        let mut track = Track::new(START + steps.start);
        steps.for_each(|step| track.observe(START + step, reading(step, 0, Some(number))));
        history.tracks.lock().insert(Subject::Group("sms".to_owned(), topic(number)), track);
    }
    let lags = history.lags("sms", &[topic(1), topic(2)], Window::recent(START + 3));
    assert_eq!(format!("{:?}", &lags[56..]), "[NaN, 1.0, 3.0, NaN]");
}

/// A track after more than a day. All figures of a busy one change with every reading.
pub(super) fn full_track(is_busy: bool, is_reader: bool) -> Track {
    let mut track = Track::new(START);
    let mut total = 0;
    // One reading a minute fills the day. The recent steps need one each.
    for step in (0..5_760_u32).step_by(4).chain(5_760..5_840) {
        let amount = if is_busy { 100 * u64::from(1 + step % 7) } else { 0 };
        total += amount;
        track.observe(START + step, reading(step, total, is_reader.then_some(amount)));
    }
    track
}

fn resident_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse().unwrap()
}

#[test]
#[ignore = "long: measures the memory of a day of 10,000 topics and 1,000 groups"]
fn memory_of_a_full_day() {
    // Both stay allocated, so that the second cannot reuse the memory of the first.
    let cases = [(History::default(), false, 12), (History::default(), true, 64)];
    for (history, is_busy, mib_max) in &cases {
        let before_kib = resident_kib();
        let mut tracks = history.tracks.lock();
        for number in 0..10_000 {
            tracks.insert(Subject::Topic(topic(number)), full_track(*is_busy, false));
        }
        for number in 0..1_000 {
            let group = Subject::Group(format!("group-{number}"), topic(number));
            tracks.insert(group, full_track(*is_busy, true));
        }

        let kib = resident_kib().saturating_sub(before_kib);
        println!("all {}: {kib} KiB", if *is_busy { "busy" } else { "idle" });
        assert!(kib / 1_024 < *mib_max);
    }
}
