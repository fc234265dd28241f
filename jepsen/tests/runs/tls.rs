//! Runs in which all links require TLS and all clients log in.

use anyhow::Result;
use quipu_jepsen::history::{Event, Reader, Stage};

/// A seed whose plan has both kinds of rotation within a minute.
const SEED: &str = "8";

#[test]
#[ignore = "long: a minute"]
fn certificates_and_their_ca_are_replaced_under_load_and_kills() -> Result<()> {
    let faults = ["--tls", "--begin", "usual", "--faults", "rotate,kill-leader"];
    let (_, out) = super::run(1, &[&faults[..], &["--seed", SEED]].concat())?;
    let dir = out.path().join(SEED);
    let mut rotations = 0;
    for line in Reader::open(&dir.join("history.jsonl"))? {
        if let Event::Fault(fault) = line?.1.event {
            let is_rotation = fault.name == "rotate" && fault.stage == Stage::Injected;
            rotations += usize::from(is_rotation && fault.bit);
        }
    }
    let has_ca = |number: &u64| dir.join(format!("certs/ca-{number}")).exists();
    let ca_changes = (2..).take_while(has_ca).count();
    assert!((1..rotations).contains(&ca_changes), "{ca_changes} of {rotations} changed the CA");
    Ok(())
}
