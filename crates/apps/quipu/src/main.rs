//! The `quipu` binary: the commands of `quipu-cli`, and those that run a node or read its files.
//!
//! This is the only crate that uses both the server and the client. Clients of the cluster that run
//! inside a node's process, such as the gateway and the canary, are started here.

mod bucket;
mod canary;
mod cert;
mod config;
mod data_dir;
mod dev;
#[cfg(test)]
mod documents;
mod failpoints;
mod gateway;
mod journal;
mod local;
mod metrics;
mod own_node;
mod recover;
mod sample;
mod serve;
mod version;

use std::process::ExitCode;

use clap::error::ErrorKind;
use quipu_cli::args::{Command, Format, Invocation};
use quipu_cli::{
    access, audit, bench, catalog, cluster, context, dlq, doctor, errors, exit, group, manual,
    node, output, partition, policy, publish, queue, quota, schema, shard, subscribe, top, topic,
    trace, transaction,
};

/// jemalloc handles large batches and RocksDB better than the system allocator. It saves about 5%
/// of the time.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    let arguments = Vec::from_iter(std::env::args_os());
    let version_request = match Invocation::with_version(version::TEXT, &arguments) {
        Ok(invocation) if matches!(invocation.command, Command::Serve(_) | Command::Dev(_)) => {
            exit_immediately(run(invocation))
        }
        Ok(invocation) => return ExitCode::from(run(invocation)),
        // clap returns the output of `--version` as an error.
        Err(error) if error.kind() == ErrorKind::DisplayVersion => error,
        Err(error) => error.exit(),
    };

    let outcome = match version::requested_format(&arguments) {
        Format::Table => version_request.exit(),
        Format::Raw => output::line(env!("CARGO_PKG_VERSION")),
        Format::Json => version::print_json(),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output::note(&format!("error: {error:#}"));
            ExitCode::from(exit::code_of(&error))
        }
    }
}

/// Ends the process without running the exit handlers of C and C++, or flushing a partial line.
///
/// A node that stops after a fatal error, or while it starts, leaves threads that still use
/// RocksDB. The handlers would destroy RocksDB's global locks under them, which aborts the process.
fn exit_immediately(code: u8) -> ! {
    #[expect(unsafe_code, reason = "the standard library always runs the exit handlers")]
    // SAFETY: the call takes an integer, accesses no memory of this process, and does not return.
    unsafe {
        libc::_exit(code.into())
    }
}

/// Runs one invocation, prints the error if it fails, and returns the exit code.
fn run(invocation: Invocation) -> u8 {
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
        Command::Queue(verb) => queue::run(&global, verb),
        Command::Archive(verb) => quipu_cli::archive::run(&global, verb),
        Command::Erase(verb) => quipu_cli::erase::run(&global, verb),
        Command::Stream(verb) => quipu_cli::stream::run(&global, verb),
        Command::Flow(verb) => quipu_cli::flow::run(&global, verb),
        Command::Group(verb) => group::run(&global, verb),
        Command::Transaction(verb) => transaction::run(&global, verb),
        Command::Backup(verb) => quipu_cli::backup::run(&global, verb),
        Command::Dlq(verb) => dlq::run(&global, verb),
        Command::Outbox(verb) => quipu_cli::outbox::run(&global, verb),
        Command::Rules(verb) => quipu_cli::rules::run(&global, verb),
        Command::Sink(verb) => quipu_cli::sink::run(&global, verb),
        Command::Cluster(verb) => cluster::run(&global, verb, own_node::of_args),
        Command::Doctor(args) => doctor::run(&global, &args, data_dir::examine),
        Command::Recover(args) => recover::run(&global, &args),
        Command::Top(args) => top::run(&global, &args),
        Command::Node(verb) => node::run(&global, verb, own_node::of_args),
        Command::Shard(verb) => shard::run(&global, verb),
        Command::Pub(args) => publish::run(&global, args),
        Command::Sub(args) => subscribe::run(&global, args),
        Command::Replay(args) => quipu_cli::replay::run(&global, args),
        Command::Export(args) => quipu_cli::export::run(&global, &args),
        Command::Import(args) => quipu_cli::import::run(&global, &args),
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
        Command::Kubernetes(verb) => quipu_cli::kubernetes::run(
            &global,
            verb,
            |args| config::parse(args).map(drop),
            |key, value| Ok(quipu_server::TopicSetting::parse(key, value).map(drop)?),
            data_dir::cluster,
        ),
        Command::Errors => errors::run(),
        Command::Manual { pages } => manual::run(pages.as_deref()),
        Command::Metrics => metrics::run(),
        Command::KafkaReference => output::lines(quipu_server::kafka_reference().trim_end()),
        Command::Completion { shell } => manual::completion(shell),
    };

    match outcome {
        Ok(()) => 0,
        Err(error) => exit::report(&global, &error),
    }
}
