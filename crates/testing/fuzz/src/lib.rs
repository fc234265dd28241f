//! Fuzzes every decoder with untrusted and damaged bytes.
//!
//! A [`Target`] is a function that takes bytes and panics if an invariant is violated. The
//! invariants are: the product does not panic, it uses no more memory than the input justifies,
//! decoded values re-encode identically, and recovered data was actually written. `cargo test -p
//! quipu-fuzz` runs each target on its corpus and on a few thousand seeded mutations of it. `cargo xtask
//! fuzz` runs them under libFuzzer, with coverage feedback.
//!
//! - Must not know: sockets, real files. Disks and tables are in memory.
//! - Invariants: a target gives the same result for the same bytes; a seed always gives the same
//!   inputs.
//! - Start reading at [`TARGETS`], then `targets/`, which has one file per target.

mod corpus;
mod input;
mod mutator;
mod panics;
mod reseal;
mod samples;
mod target;
mod targets;

pub use corpus::{corpus_dir, load};
pub use mutator::Mutator;
pub use panics::caught;
pub use target::{Seed, TARGETS, Target, Verdict, find};
