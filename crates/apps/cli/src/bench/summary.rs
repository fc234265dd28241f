//! The human-readable result of a run.

use indicatif::HumanCount;

use super::load::Load;
use super::outcome::{Outcome, per_second};

/// The reasons why the figures do not describe a cluster that sustains the load.
pub(super) fn warnings(load: &Load, outcome: &Outcome) -> Vec<String> {
    let mut warnings = Vec::new();
    if load.rate != 0 && !outcome.has_kept_up(load.producers) {
        warnings.push(format!(
            "the cluster did not keep up: it acknowledged {} of the requested {} records/s; lower \
             --rate, or check that this machine has CPU time to spare",
            HumanCount(per_second(outcome.acked, outcome.window.duration())),
            HumanCount(load.rate),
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
            linger: Duration::ZERO,
            producers: 1,
            warmup: Duration::ZERO,
            duration: Duration::from_secs(1),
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
