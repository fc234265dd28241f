//! Named locations in the code at which a test can terminate the process or alter its behavior.
//!
//! A *point* is a failpoint at a durability boundary: between a write and its flush, a rename and
//! the flush of its directory, or a commit and its response. When a point is armed with `crash`,
//! the process kills itself there (SIGKILL, so nothing unwinds or is flushed), and a test checks
//! the state after a restart. A *plant* is a defect that is deliberately injected into the product,
//! to prove that a test suite can detect it.
//!
//! An *emulation* is a failpoint that makes a node impersonate a different kind of node, such
//! as a node that runs the next release.
//!
//! - Without the `failpoints` feature, failpoints cost nothing and cannot be armed. Releases are
//!   built without it. Cargo also enables it whenever it builds the simulator, so the binary
//!   `quipu` arms failpoints only if its own feature of that name is enabled.
//! - `quipu-failpoint-names` lists every name.
//! - Must not know: what the code at a failpoint does. This is the only crate that uses the `fail`
//!   crate.
//! - Start reading at [`hit`].

mod arm;
mod reach;

pub use arm::{ArmError, VARIABLE, arm};
pub use reach::{hit, hold, is_emulated, is_planted};

/// Whether this build has failpoints.
pub const IS_BUILT_IN: bool = cfg!(feature = "failpoints");
