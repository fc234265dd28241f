//! `--since` and `--until`.

use quipu_audit::Record;
use quipu_client::TimestampMs;

use crate::args::AuditPeriod;
use crate::exit::Failure;
use crate::start_point::{self, past};

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Period {
    pub(super) since: Option<TimestampMs>,
    pub(super) until: Option<TimestampMs>,
}

impl Period {
    pub(super) fn parse(args: &AuditPeriod, now: TimestampMs) -> anyhow::Result<Self> {
        let parse = |flag, text: Option<&str>| text.map(|text| past(flag, text, now)).transpose();
        let since = parse("--since", args.since.as_deref())?;
        let until = parse("--until", args.until.as_deref())?;
        if let (Some(since), Some(until)) = (since, until)
            && since >= until
        {
            let since = start_point::time(since);
            let until = start_point::time(until);
            return Err(Failure::usage(format!(
                "--since ({since}) is not before --until ({until})"
            )));
        }
        Ok(Self { since, until })
    }

    /// Whether the time span of an audit record overlaps the period. A record can merge the
    /// operations from `record.since` to `record.time`.
    pub(super) fn overlaps(&self, record: &Record) -> bool {
        self.since.is_none_or(|since| record.time >= since)
            && self.until.is_none_or(|until| record.since.unwrap_or(record.time) < until)
    }
}

#[cfg(test)]
mod tests {
    use quipu_audit::{Kind, Outcome};

    use super::*;

    const NOW: TimestampMs = TimestampMs::new(1_767_312_000_000);

    fn period(since: &str, until: &str) -> anyhow::Result<Period> {
        Period::parse(&AuditPeriod { since: Some(since.into()), until: Some(until.into()) }, NOW)
    }

    #[test]
    fn a_time_is_an_age_a_date_or_a_time_with_a_zone() {
        for since in ["1d", "@-24h", "2026-01-01", "@2026-01-01T01:00+01:00"] {
            let since = period(since, "1s").unwrap().since;
            assert_eq!(since, Some(TimestampMs::new(1_767_225_600_000)));
        }
        for since in ["", "yesterday", "2026", "2026-01-01T09:00", "1s"] {
            assert!(period(since, "1s").is_err(), "{since}");
        }
    }

    #[test]
    fn a_merged_record_belongs_to_every_period_that_it_overlaps() {
        let ago = |seconds: i64| TimestampMs::new(NOW.get() - seconds * 1000);
        let record =
            Record { since: Some(ago(90)), ..Record::new(ago(30), Kind::Read, Outcome::Ok) };
        let overlaps = |since, until| period(since, until).unwrap().overlaps(&record);
        assert!(overlaps("100s", "80s") && overlaps("70s", "60s") && overlaps("30s", "1s"));
        assert!(!overlaps("100s", "90s") && !overlaps("29s", "1s"));
    }
}
