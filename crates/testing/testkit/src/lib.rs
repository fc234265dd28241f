//! For tests only: clusters of real `quipu serve` processes on loopback.
//!
//! - This crate starts every process and terminates it by its pid. Dropping a [`Cluster`] leaves no
//!   process behind.
//! - There are no fixed sleeps: [`until()`] polls a condition until a deadline and reports what it
//!   was waiting for.
//! - Start reading at [`Cluster`], then [`Ledger`].

mod cluster;
pub mod dataset;
mod dev;
pub mod document;
pub mod failpoints;
mod fake_clock;
mod image;
mod kafka;
pub mod leaks;
mod ledger;
pub mod metrics;
mod network;
mod node;
mod not_run;
mod preload;
pub mod replicas;
mod shared;
pub mod signal;
mod slow_disk;
mod until;

pub use cluster::{Cluster, ClusterOptions};
pub use dev::DevNode;
pub use fake_clock::FakeClock;
pub use image::Image;
pub use kafka::{GroupMember, KafkaConnection, TransactionRequest, TransactionalProducer};
pub use ledger::{Ledger, Verdict, read_all};
pub use network::Network;
pub use node::{NodeProcess, quipu_binary};
pub use not_run::{not_run, skips_without};
pub use shared::SharedCluster;
pub use slow_disk::SlowDisk;
pub use until::until;

/// The directory of the package under test, determined at run time. The compile-time path could be
/// wrong, because checkouts share a target directory, and a test binary compiled in one checkout is
/// reused by the other checkouts.
///
/// # Panics
/// Panics if the test was not started by Cargo or xtask.
#[must_use]
#[expect(clippy::expect_used, reason = "a test helper may panic if the test cannot continue")]
pub fn package_dir() -> std::path::PathBuf {
    std::env::var_os("CARGO_MANIFEST_DIR").expect("Cargo sets CARGO_MANIFEST_DIR for tests").into()
}
