//! Decides whether the use of a resource levels off.

use std::ops::Range;
use std::time::Duration;

const MIB: u64 = 1 << 20;

/// The time from which no fault restarts a node. A restart frees leaked memory and files, and with
/// all faults a process runs for only about a minute.
pub(crate) fn restarts_end(time: Duration) -> Duration {
    time * 2 / 3
}

/// Something that a node uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Memory,
    Files,
    Disk,
}

impl Resource {
    pub(super) const ALL: [Self; 3] = [Self::Memory, Self::Files, Self::Disk];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Memory => "resident_bytes",
            Self::Files => "open_files",
            Self::Disk => "disk_bytes",
        }
    }

    /// The part of a run in which nothing resets the use.
    fn span(self, time: Duration) -> Range<Duration> {
        match self {
            Self::Memory | Self::Files => restarts_end(time)..time,
            Self::Disk => Duration::ZERO..time,
        }
    }

    /// The growth that is allowed in addition to a tenth.
    const fn slack(self) -> u64 {
        match self {
            Self::Memory => 8 * MIB,
            Self::Files => 16,
            // Three journal files, because a node may have received shards from other nodes.
            Self::Disk => 24 * MIB,
        }
    }
}

/// One measurement of one resource on one node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The time since the load began.
    pub(super) at: Duration,
    pub(super) value: u64,
}

/// The use in the second and in the last quarter of a resource's span. In the first quarter, caches
/// and journals fill. Medians ignore the peaks that faults cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Trend {
    pub(super) earlier: u64,
    pub(super) later: u64,
    /// The highest `later` that counts as level.
    pub(super) limit: u64,
}

impl Trend {
    /// The trend in a run that lasted `time`. It is `None` if one of the quarters has no sample.
    pub(super) fn of(resource: Resource, samples: &[Sample], time: Duration) -> Option<Self> {
        let Range { start, end } = resource.span(time);
        let quarter = (end - start) / 4;
        let earlier = median(samples, start + quarter..start + quarter * 2)?;
        let later = median(samples, end - quarter..end)?;
        Some(Self { earlier, later, limit: earlier + earlier / 10 + resource.slack() })
    }

    pub(super) const fn is_level(self) -> bool {
        self.later <= self.limit
    }
}

fn median(samples: &[Sample], span: Range<Duration>) -> Option<u64> {
    let within = samples.iter().filter(|sample| span.contains(&sample.at));
    let mut values: Vec<u64> = within.map(|sample| sample.value).collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    /// One sample in each minute of an hour.
    fn samples(value_at: impl Fn(u64) -> u64) -> Vec<Sample> {
        let sample =
            |minute: u64| Sample { at: Duration::from_secs(60 * minute), value: value_at(minute) };
        (0..60).map(sample).collect()
    }

    fn is_level(resource: Resource, value_at: impl Fn(u64) -> u64) -> bool {
        Trend::of(resource, &samples(value_at), HOUR).unwrap().is_level()
    }

    #[test]
    fn steady_growth_fails() {
        assert!(!is_level(Resource::Memory, |minute| (50 + 4 * minute) * MIB));
        assert!(!is_level(Resource::Files, |minute| 100 + 6 * minute));
        assert!(!is_level(Resource::Disk, |minute| (50 + 2 * minute) * MIB));
    }

    #[test]
    fn a_plateau_after_a_rise_passes() {
        for resource in Resource::ALL {
            assert!(is_level(resource, |minute| minute.min(14) * 10 * MIB), "{resource:?}");
        }
    }

    #[test]
    fn a_sawtooth_passes() {
        for resource in Resource::ALL {
            assert!(is_level(resource, |minute| (100 + minute % 4 * 10) * MIB), "{resource:?}");
        }
    }

    #[test]
    fn a_sawtooth_that_rises_fails() {
        assert!(!is_level(Resource::Disk, |minute| (100 + minute % 4 * 10 + 2 * minute) * MIB));
    }

    #[test]
    fn a_short_peak_passes() {
        assert!(is_level(Resource::Files, |minute| if minute == 57 { 1_024 } else { 100 }));
    }

    #[test]
    fn restarts_neither_hide_a_leak_nor_look_like_one() {
        let uptime = |minute: u64| if minute < 40 { minute % 2 } else { minute - 40 };
        assert!(!is_level(Resource::Memory, |minute| (50 + 2 * uptime(minute)) * MIB));
        assert!(is_level(Resource::Memory, |minute| (50 + 30 * uptime(minute).min(4)) * MIB));
    }

    #[test]
    fn samples_that_end_early_give_no_trend() {
        assert_eq!(Trend::of(Resource::Memory, &samples(|_| MIB)[..55], HOUR), None);
    }
}
