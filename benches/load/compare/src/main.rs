//! Benchmarks Quipu and other systems side by side on this machine: `cargo xtask bench --help`.
//!
//! - The systems take turns within each round, so that background noise affects all of them alike.
//!   Each round uses fresh servers, except that [`kafka_tools`] keep one warm Kafka.
//! - One process generates the load, the same for every system of a scenario. This program starts
//!   the servers, configures the load, checks whether the run is valid, and writes the results.
//! - A figure is either measured or omitted. A run that was disturbed by other load is marked.
//! - Start reading at [`session`], then `scenario.rs`, the table of comparisons.

mod cluster;
mod fetch;
mod generator;
mod http;
mod judge;
mod kafka_tools;
mod machine;
mod nemesis;
mod options;
mod outcome;
mod probe;
mod quiet;
mod report;
mod results;
mod scenario;
mod session;
mod shell;
mod steering;
mod warm_up;

use std::process::ExitCode;

use clap::Parser;

use crate::options::Options;

fn main() -> ExitCode {
    match session::session(Options::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            shell::say(&format!("bench: {error:#}"));
            ExitCode::FAILURE
        }
    }
}
