//! The *bends*: failpoints that make a node behave like a different kind of node, such as one that
//! runs the next release.

/// Every name that `quipu_failpoint::is_bent` is called with, in order.
pub const BENDS: &[&str] = &["bend.batches.unseen", "bend.level.next", "bend.level.previous"];
