//! The chaos suite: records the actions of clients and nodes as a history and checks it afterwards.
//!
//! - [`history`]: the format, one JSON object per line (`HISTORY.md`); a streaming reader and
//!   writer, and the [`history::Recorder`] for concurrent tasks.
//! - [`checker`]: reads a history in one pass and reports every anomaly with its evidence.
//! - [`search`]: a slow, independent checker that tries every order, for short histories and tests.
//! - [`chaos`]: one run, with a [`cluster`] of real processes, a workload, a [`nemesis`] that
//!   follows a plan derived from a seed, the verdict, and an HTML report ([`page`]).
//! - [`services`], [`queues`], [`streams`], [`sagas`] and [`neglect`]: typical clients in separate
//!   processes.
//! - `transactions`: transactional producers and committed readers on the Kafka port.
//! - `soak`: periodic backups, and the check that the use of resources levels off.
//! - [`campaign`]: the results of many runs, with the impact of each fault ([`figures`]).
//! - The checker must not depend on how a cluster is started, loaded or faulted.
//! - Invariants: the checker never guesses. An operation without a response may or may not have
//!   taken effect, and a history with too little coverage is `unknown`, never `valid`.
//! - Start reading at [`checker::Checker`].

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "each check handles only a few of the many kinds of lines"
)]

pub mod campaign;
pub mod chaos;
pub mod checker;
pub mod cluster;
pub mod figures;
pub mod history;
pub mod initial_state;
mod kafka;
pub mod neglect;
pub mod nemesis;
pub mod page;
pub mod patience;
pub mod queues;
pub mod sagas;
mod say;
pub mod search;
pub mod services;
mod soak;
pub mod streams;
pub mod table;
mod transactions;
mod workload;
