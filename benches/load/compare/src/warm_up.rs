//! Decides when the throughput of a JVM has stopped rising.

/// The mark of the runs whose warm-up reached its time limit.
pub(crate) const UNSETTLED: &str = "the JVM had not settled within --jvm-warm-up-max";
/// The fewest passes that are averaged, so that noise cancels out.
const WINDOW_MIN: usize = 6;
/// The largest ratio between two windows that does not count as a rise.
const RISE_MAX: f64 = 1.02;
/// How many passes in a row must show no rise.
const CONFIRMATIONS: usize = 3;

/// Whether the last quarter of the passes is no faster than the one before it. The windows grow
/// with the warm-up, because the JIT compiler's gains come more and more slowly.
pub(crate) fn has_settled(rates: &[f64]) -> bool {
    (0..CONFIRMATIONS).all(|back| {
        let rates = &rates[..rates.len().saturating_sub(back)];
        let mut means = rates.rchunks_exact(WINDOW_MIN.max(rates.len() / 4)).map(geometric_mean);
        means.next().zip(means.next()).is_some_and(|(last, before)| last <= before * RISE_MAX)
    })
}

/// A mean in which slow and fast loads have the same weight.
#[expect(clippy::cast_precision_loss, reason = "the number of values is small")]
pub(crate) fn geometric_mean(rates: &[f64]) -> f64 {
    (rates.iter().map(|rate| rate.ln()).sum::<f64>() / rates.len() as f64).exp()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of passes, up to 60, after which a curve with uniform noise has settled.
    fn passes(curve: fn(i32) -> f64, noise: f64, mut seed: u32) -> Option<usize> {
        let noisy = |pass| {
            seed = seed.wrapping_mul(747_796_405).wrapping_add(2_891_336_453);
            curve(pass) * (1.0 + noise * (2.0 * f64::from(seed) / f64::from(u32::MAX) - 1.0))
        };
        let rates: Vec<f64> = (0..60).map(noisy).collect();
        (0..=rates.len()).find(|end| has_settled(&rates[..*end]))
    }

    #[test]
    fn a_noisy_rate_settles_after_its_rise() {
        for seed in 0..100 {
            let passes = passes(|pass| 1.1_f64.powi(pass.min(15)), 0.1, seed);
            assert!(passes.is_some_and(|it| it > 20), "seed {seed}: {passes:?}");
        }
    }

    #[test]
    fn slow_steady_growth_never_settles() {
        assert_eq!(passes(|pass| 1.005_f64.powi(pass), 0.0, 0), None);
        for seed in 0..100 {
            assert_eq!(passes(|pass| 1.02_f64.powi(pass), 0.1, seed), None, "seed {seed}");
        }
    }

    #[test]
    fn a_short_plateau_is_not_the_end() {
        let passes = passes(|pass| if pass < 12 { 1.0 } else { 1.5 }, 0.0, 0);
        assert!(passes.is_some_and(|it| it > 24), "{passes:?}");
    }
}
