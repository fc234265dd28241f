//! The human-readable result of a run.

use hdrhistogram::Histogram;
use indicatif::HumanCount;
use quipu_insight::text;

use super::load::Load;
use super::nodes::Counters;
use super::outcome::{Outcome, micros, per_second};

/// The width of the histogram's longest bar, in characters.
const BAR_WIDTH: usize = 30;
/// A reader whose median is this much later than that of the acknowledgements has a backlog.
const READER_DELAY_US_MAX: u64 = 1_000_000;

/// The main figures, followed by a histogram of the latencies.
pub(super) fn lines(
    load: &Load,
    partitions: usize,
    outcome: &Outcome,
    counters: Option<Counters>,
) -> Vec<String> {
    let duration = outcome.window.duration();
    let setup = format!(
        "{}, {}, records of {}, acks={}, measured for {}",
        text::counted(load.producers, "producer"),
        text::counted(partitions, "partition"),
        text::bytes(load.record_bytes as u64),
        load.acks,
        text::duration(micros(duration) / 1_000),
    );
    let mut figures = vec![
        ("Load", setup),
        ("Throughput", throughput(load, outcome)),
        ("Latency", percentiles(&outcome.latency_us)),
    ];
    if load.rate == 0 {
        figures.push((
            "",
            "This includes the wait in a full buffer. Use --rate to avoid it.".to_owned(),
        ));
    }
    if let Some(latency_us) = &outcome.end_to_end_us {
        figures.push(("End to end", percentiles(latency_us)));
    }
    if let Some(counters) = counters {
        figures.push(("Nodes", counters.summary(duration.as_secs_f64())));
    }

    let mut lines = Vec::from_iter(figures.iter().map(|(name, value)| format!("{name:12}{value}")));
    if !outcome.latency_us.is_empty() {
        lines.extend([String::new(), "Records by latency".to_owned()]);
        lines.extend(histogram(&outcome.latency_us));
    }
    lines
}

fn throughput(load: &Load, outcome: &Outcome) -> String {
    let duration = outcome.window.duration();
    let records = HumanCount(per_second(outcome.acked, duration));
    let megabytes = outcome.acked as f64 * load.record_bytes as f64 / 1e6;
    let achieved = format!("{records} records/s, {:.2} MB/s", megabytes / duration.as_secs_f64());
    match load.rate {
        0 => achieved,
        rate => format!("{achieved} (requested: {} records/s)", HumanCount(rate)),
    }
}

fn percentiles(latency_us: &Histogram<u64>) -> String {
    if latency_us.is_empty() {
        return "no records".to_owned();
    }
    [("p50", 0.5), ("p90", 0.9), ("p99", 0.99), ("p99.9", 0.999), ("max", 1.0)]
        .map(|(name, quantile)| format!("{name} {}", time(latency_us.value_at_quantile(quantile))))
        .join(", ")
}

/// A row for each bucket from the lowest latency to the highest. The bounds are 1, 2, 5, 10, 20, ….
fn histogram(latency_us: &Histogram<u64>) -> Vec<String> {
    let bounds_us = (2..12).flat_map(|power| [1, 2, 5].map(|digit: u64| digit * 10_u64.pow(power)));
    let mut buckets = Vec::from_iter(bounds_us.map(|bound_us| (bound_us, 0_u64)));
    for value in latency_us.iter_recorded() {
        let index = buckets.partition_point(|(bound_us, _)| *bound_us <= value.value_iterated_to());
        buckets[index].1 += value.count_at_value();
    }
    while buckets.last().is_some_and(|(_, count)| *count == 0) {
        buckets.pop();
    }

    let largest = buckets.iter().map(|(_, count)| *count).max().unwrap_or(1);
    let row = |(bound_us, count): (u64, u64)| {
        // Round up, so that a single slow record is visible.
        let width = (count * BAR_WIDTH as u64).div_ceil(largest);
        let bar = "█".repeat(usize::try_from(width).expect("at most the longest bar"));
        format!("  < {:>6}  {bar:BAR_WIDTH$}  {}", time(bound_us), HumanCount(count))
    };
    buckets.into_iter().skip_while(|(_, count)| *count == 0).map(row).collect()
}

/// A time with its unit, rounded to three significant digits.
fn time(us: u64) -> String {
    let step = 10_u64.pow(us.max(1).ilog10().saturating_sub(2));
    let rounded = (us + step / 2) / step * step;
    match rounded {
        0..1_000 => format!("{rounded} µs"),
        1_000..1_000_000 => format!("{} ms", rounded as f64 / 1e3),
        _ => format!("{} s", rounded as f64 / 1e6),
    }
}

/// The reasons why the figures do not describe a cluster that sustains the load.
pub(super) fn warnings(load: &Load, outcome: &Outcome) -> Vec<String> {
    let mut warnings = Vec::new();
    if load.rate != 0 && !outcome.has_kept_up() {
        warnings.push(format!(
            "the cluster did not keep up: it acknowledged {} of the requested {} records/s; lower \
             --rate, or check that this machine has CPU time to spare",
            HumanCount(per_second(outcome.acked, outcome.window.duration())),
            HumanCount(load.rate),
        ));
    }
    let median_us = outcome.latency_us.value_at_quantile(0.5);
    if load.rate == 0 && median_us > micros(outcome.window.duration() / 4) {
        warnings.push(format!(
            "a typical record waited {}, so the run is too short to show a steady rate; raise \
             --duration, or lower --producers",
            time(median_us),
        ));
    }
    let read_median_us = outcome.end_to_end_us.as_ref().map_or(0, |it| it.value_at_quantile(0.5));
    if read_median_us > median_us + READER_DELAY_US_MAX {
        warnings.push(format!(
            "the reader did not keep up: a typical record reached it after {}",
            time(read_median_us),
        ));
    }
    for (count, fate) in
        [(outcome.unsent(), "could not be sent in time"), (outcome.failed, "failed")]
    {
        if count > 0 {
            let count = HumanCount(count);
            warnings
                .push(format!("{count} of the records {fate}, so the latencies are lower bounds"));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quipu_types::Acks;
    use tokio::time::Instant;

    use super::*;
    use crate::bench::outcome::Window;

    /// A run of one second, in which 1,000 records were acknowledged.
    fn finished_run(rate: u64) -> (Load, Outcome) {
        let load = Load {
            acks: Acks::Quorum,
            rate,
            record_bytes: 1_024,
            is_compressed: false,
            batch_bytes: 65_536,
            linger: None,
            producers: 1,
            warmup: Duration::ZERO,
            duration: Duration::from_secs(1),
            drain: Duration::ZERO,
            header: None,
        };
        let window = Window::new(Instant::now(), load.warmup, load.duration);
        let mut outcome = Outcome::new(window).unwrap();
        outcome.acked = 1_000;
        for (latency_us, count) in [(1_500, 750), (2_500, 249), (12_000, 1)] {
            outcome.latency_us.saturating_record_n(latency_us, count);
        }
        (load, outcome)
    }

    #[test]
    fn the_result_has_units_and_a_histogram_that_shows_a_single_slow_record() {
        let (load, outcome) = finished_run(1_000);
        let expected = [
            "Load        1 producer, 12 partitions, records of 1.00 KiB, acks=quorum, measured for 1.0s",
            "Throughput  1,000 records/s, 1.02 MB/s (requested: 1,000 records/s)",
            "Latency     p50 1.5 ms, p90 2.5 ms, p99 2.5 ms, p99.9 2.5 ms, max 12 ms",
            "",
            "Records by latency",
            "  <   2 ms  ██████████████████████████████  750",
            "  <   5 ms  ██████████                      249",
            "  <  10 ms                                  0",
            "  <  20 ms  █                               1",
        ];
        assert_eq!(lines(&load, 12, &outcome, None), expected);
    }

    #[test]
    fn a_time_has_three_significant_digits_in_the_largest_unit() {
        let shown = [0, 850, 2_314, 123_500, 999_600, 61_270_000].map(time);
        assert_eq!(shown, ["0 µs", "850 µs", "2.31 ms", "124 ms", "1 s", "61.3 s"]);
    }

    #[test]
    fn a_warning_says_that_buffers_outlast_the_run_or_that_the_reader_is_behind() {
        let (load, mut outcome) = finished_run(0);
        outcome.end_to_end_us = Some(outcome.latency_us.clone());
        assert!(warnings(&load, &outcome).is_empty());

        outcome.latency_us.saturating_record_n(500_000, 2_000);
        outcome.end_to_end_us.as_mut().unwrap().saturating_record_n(2_000_000, 2_000);
        let found = warnings(&load, &outcome);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("waited 500 ms, so the run is too short"), "{found:?}");
        assert!(found[1].ends_with("reached it after 2 s"), "{found:?}");
    }

    #[test]
    fn a_warning_says_that_the_cluster_did_not_keep_up_with_the_rate() {
        let (load, outcome) = finished_run(1_000);
        assert!(warnings(&load, &outcome).is_empty());

        let (load, mut outcome) = finished_run(3_000);
        outcome.record_unsent(2_000, Duration::from_secs(1));
        let found = warnings(&load, &outcome);
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].contains("1,000 of the requested 3,000 records/s"), "{found:?}");
        assert!(found[1].starts_with("2,000 of the records could not be sent"), "{found:?}");
    }
}
