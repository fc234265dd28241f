//! Regression seeds: each one found a bug once and stays in the test suite permanently.
//!
//! To add a seed, take the number that `quipu-sim` printed and describe the bug. If the bug can be
//! planted again (`quipu_sim::Plant`), name the plant too; the test then checks that the seed still
//! detects it. Any change to the simulator's random draws changes what a seed does. In that case,
//! find a new seed with `quipu-sim l0 --plant NAME`. What a cluster seed does changes with every
//! additional message between nodes, so each bug that such a seed found also has a dedicated test.

use quipu_sim::{Plant, Trace, l1, run_seed};

/// Each seed, the planted bug that it detects, and a description of the original bug.
const FOUND: [(u64, Option<Plant>, &str); 1] = [(
    731,
    Some(Plant::InstallAheadOfJournal),
    "a snapshot was durable before the truncation of the log that conflicts with it",
)];

/// Regression seeds for cluster simulations.
const FOUND_IN_CLUSTERS: [(u64, &str); 2] = [
    (
        10_230,
        "a leader made a membership change that had been confirmed four terms earlier, although \
         other leaders had completed the move since (l1::scripted reproduces this)",
    ),
    (
        10_548,
        "the leader of the metadata group rejected a membership change during cluster setup, \
         because it had had too little contact with the other nodes",
    ),
];

#[test]
fn regression_seeds_pass_unless_their_bug_is_planted_again() {
    for (seed, plant, what) in FOUND {
        if let Err(failure) = run_seed(seed, &Trace::hashed(), None) {
            panic!("{failure}\noriginal bug: {what}");
        }
        if let Some(plant) = plant {
            let found = run_seed(seed, &Trace::hashed(), Some(plant));
            assert!(found.is_err(), "seed {seed} no longer detects the planted bug: {what}");
        }
    }
}

#[test]
fn cluster_regression_seeds_pass() {
    for (seed, what) in FOUND_IN_CLUSTERS {
        if let Err(failure) = l1::run_seeds(crate::program(), seed..seed + 1, 1, None, &|| {}) {
            panic!("{failure}\noriginal bug: {what}");
        }
    }
}
