//! The *emulations*: failpoints that make a node behave like a different kind of node, such as
//! one that runs the next release.

/// Every name that `quipu_failpoint::is_emulated` is called with, in order.
pub const EMULATIONS: &[&str] = &["emulate.batches.unseen", "emulate.level.next"];
