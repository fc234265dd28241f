//! The `quipu` command, with one file per subcommand.
//!
//! - Data goes to stdout and human-readable messages go to stderr. `-o json` is a stable format for
//!   scripts.
//! - Exit codes: 0 done · 1 failed · 2 usage · 3 not found · 4 denied · 5 unavailable or timed out
//!   · 6 conflict ([`exit`]).
//! - Must not know: the internals of a cluster. Subcommands access it through `quipu-client`; only
//!   `serve` and `dev` start one.
//! - Start reading at [`args`].

mod access;
pub mod args;
mod audit;
mod bench;
mod builds;
mod canary;
mod catalog;
mod cert;
mod cluster;
mod config;
mod confirm;
mod connect;
mod context;
mod dev;
mod dlq;
mod doctor;
#[cfg(test)]
mod documents;
mod errors;
mod escape;
pub mod exit;
mod failpoints;
mod gateway;
mod group;
mod journal;
mod leaders;
mod local;
mod manual;
mod metrics;
mod node;
mod output;
mod partition;
mod policy;
mod publish;
mod quota;
mod recover;
mod schema;
mod serve;
mod shard;
pub mod start_point;
mod subscribe;
mod top;
mod topic;
mod trace;
mod waiting;

use std::process::ExitCode;

use args::{Command, Invocation};
use clap::error::ErrorKind;

/// Runs a command line. Help and usage errors end the process.
#[must_use]
pub fn main(words: &[std::ffi::OsString]) -> ExitCode {
    match Invocation::of(words) {
        Ok(invocation) => run(invocation),
        Err(error) if error.kind() != ErrorKind::DisplayVersion => error.exit(),
        Err(text) => match builds::version(words).unwrap_or_else(|| text.exit()) {
            Ok(()) => ExitCode::SUCCESS,
            Err(error) => {
                output::note(&format!("error: {error:#}"));
                ExitCode::from(exit::code_of(&error))
            }
        },
    }
}

/// Runs one invocation and prints the error if it fails.
#[must_use]
pub fn run(invocation: Invocation) -> ExitCode {
    let Invocation { global, command } = invocation;
    if let Err(error) = failpoints::arm() {
        return exit::report(&global, &error);
    }
    let outcome = match command {
        Command::Serve(args) => serve::run(&args),
        Command::Dev(args) => dev::run(&global, &args),
        Command::Local(verb) => local::run(&global, verb),
        Command::Topic(verb) => topic::run(&global, verb),
        Command::Partition(verb) => partition::run(&global, verb),
        Command::Policy(verb) => policy::run(&global, verb),
        Command::Schema(verb) => schema::run(&global, verb),
        Command::Catalog(verb) => catalog::run(&global, verb),
        Command::Group(verb) => group::run(&global, verb),
        Command::Dlq(verb) => dlq::run(&global, verb),
        Command::Cluster(verb) => cluster::run(&global, verb),
        Command::Doctor(args) => doctor::run(&global, &args),
        Command::Recover(args) => recover::run(&global, &args),
        Command::Top(args) => top::run(&global, &args),
        Command::Node(verb) => node::run(&global, verb),
        Command::Shard(verb) => shard::run(&global, verb),
        Command::Pub(args) => publish::run(&global, args),
        Command::Sub(args) => subscribe::run(&global, args),
        Command::Replay(args) => subscribe::replay(&global, args),
        Command::Trace(args) => trace::run(&global, args),
        Command::Find(args) => trace::find(&global, args),
        Command::Bench(args) => bench::run(&global, args),
        Command::Journal(verb) => journal::run(&global, verb),
        Command::Config(verb) => config::run(&global, verb),
        Command::Context(verb) => context::run(&global, verb),
        Command::Cert(verb) => cert::run(&global, verb),
        Command::Role(verb) => access::role(&global, verb),
        Command::User(verb) => access::user(&global, verb),
        Command::Issuer(verb) => access::issuer(&global, verb),
        Command::UserGroup(verb) => access::user_group(&global, verb),
        Command::Token(verb) => access::token(&global, verb),
        Command::Quota(verb) => quota::run(&global, verb),
        Command::Access(verb) => access::access(&global, verb),
        Command::Audit(verb) => audit::run(&global, verb),
        Command::Errors => errors::run(),
        Command::Manual { pages } => manual::run(pages.as_deref()),
        Command::Metrics => metrics::run(),
        Command::KafkaReference => output::lines(quipu_server::kafka_reference().trim_end()),
        Command::Completion { shell } => args::completion(shell),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => exit::report(&global, &error),
    }
}
