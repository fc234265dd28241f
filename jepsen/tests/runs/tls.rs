//! Runs in which all links require TLS and all clients log in.

use std::path::Path;

use anyhow::Result;
use quipu_jepsen::history::{Event, Reader, Stage};
use quipu_runtime::seeds;

/// One plan in five lacks one of the two kinds of rotation, and then another run follows.
#[test]
#[ignore = "long: a minute"]
fn certificates_and_their_ca_are_replaced_under_load_and_kills() -> Result<()> {
    let faults = ["--tls", "--begin", "usual", "--faults", "rotate,kill-leader"];
    let has_both = |rotations: usize, ca_changes: usize| (1..rotations).contains(&ca_changes);
    let mut rotations = 0;
    let mut ca_changes = 0;
    let mut seeds = seeds(8..9);
    while let Some(seed) = seeds.next_until(has_both(rotations, ca_changes)) {
        let seed = seed.to_string();
        let (_, out) = super::run(1, &[&faults[..], &["--seed", &seed]].concat())?;
        let dir = out.path().join(seed);
        rotations += count_rotations(&dir)?;
        ca_changes += count_ca_changes(&dir);
    }
    assert!(has_both(rotations, ca_changes), "{ca_changes} of {rotations} changed the CA");
    Ok(())
}

fn count_rotations(dir: &Path) -> Result<usize> {
    let mut rotations = 0;
    for line in Reader::open(&dir.join("history.jsonl"))? {
        if let Event::Fault(fault) = line?.1.event {
            let is_rotation = fault.name == "rotate" && fault.stage == Stage::Injected;
            rotations += usize::from(is_rotation && fault.bit);
        }
    }
    Ok(rotations)
}

fn count_ca_changes(dir: &Path) -> usize {
    let has_ca = |number: &u64| dir.join(format!("certs/ca-{number}")).exists();
    (2..).take_while(has_ca).count()
}
