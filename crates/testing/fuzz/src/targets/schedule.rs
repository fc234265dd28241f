//! The stored tick of a schedule. The lines are its cron expression, its zone and its time.

use quipu_client::{Record, TimestampMs};
use quipu_types::record::RecordHeader;
use quipu_workflow::rules::ScheduleStatus;
use serde_json::json;

use crate::input::{shared, text};
use crate::{Seed, Verdict};

pub(crate) fn run(input: &[u8]) -> Verdict {
    let lines = Vec::from_iter(text(input).unwrap_or_default().lines());
    let [cron, zone, time] = lines[..] else { return Verdict::Refused };
    let Some(status) = read(cron, zone, time) else { return Verdict::Refused };

    let last = status.last.expect("the event is a tick");
    assert!(status.next.is_none_or(|next| next > last), "{status:?}");
    // The next tick stores these forms of the expression and the zone.
    assert_eq!(read(&status.cron, status.zone, time), Some(status));
    Verdict::Accepted
}

fn read(cron: &str, zone: &str, time: &str) -> Option<ScheduleStatus> {
    let value = json!({"cron": cron, "zone": zone, "time": time}).to_string();
    ScheduleStatus::read(&Record {
        topic: "schedules".into(),
        partition: 0,
        offset: 0,
        timestamp: TimestampMs::new(0),
        key: None,
        value: Some(shared(value.as_bytes())),
        headers: vec![RecordHeader::new("ce_type", Some(shared(b"Tick")))],
        is_in_store: true,
    })
}

pub(crate) fn seeds() -> Vec<Seed> {
    vec![
        ("ok-skipped-hour", include_bytes!("../../corpus/schedule/ok-skipped-hour").to_vec()),
        ("ok-steps", include_bytes!("../../corpus/schedule/ok-steps").to_vec()),
        ("ok-last-year", include_bytes!("../../corpus/schedule/ok-last-year").to_vec()),
    ]
}
