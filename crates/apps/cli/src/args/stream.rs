//! `quipu stream …`.

use clap::{Args, Subcommand};
use quipu_types::stream::Expected;

/// `quipu stream …`.
#[derive(Debug, Subcommand)]
pub enum StreamVerb {
    /// Appends up to 1,000 events to a stream, all or none.
    ///
    /// Exits with code 6 if --expect does not hold. With -o raw, only the last revision is printed.
    #[command(after_help = "Examples:\n  quipu topic create patients --config streams=on\n  \
        quipu stream append patients 7f3a '{\"ward\":3}' --type PatientAdmitted --expect no-stream\n  \
        quipu stream append patients 7f3a --type VitalsTaken --id import-1 < vitals.jsonl")]
    Append(AppendArgs),
    /// Prints the events of a stream in the order of their revisions.
    ///
    /// Exits with code 3 if the stream does not exist or is deleted.
    #[command(after_help = "Examples:\n  quipu stream read patients 7f3a\n  \
        quipu stream read patients 7f3a --from last -o json")]
    Read {
        #[command(flatten)]
        name: StreamName,
        /// The first revision to print, `start` or `last`.
        #[arg(long, allow_hyphen_values = true, value_name = "REVISION", default_value = "start")]
        from: String,
        /// Stop after this many events.
        #[arg(short = 'n', long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        count: Option<u32>,
    },
    /// Ends a stream permanently.
    ///
    /// Its name cannot be used again, and its events stay in the topic.
    #[command(after_help = "Example:\n  quipu stream delete patients 7f3a --expect 12")]
    Delete {
        #[command(flatten)]
        name: StreamName,
        /// The condition: any, no-stream, exists, or the revision of the stream's last event.
        #[arg(long, value_name = "HEAD", default_value = "exists")]
        expect: Expected,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

/// A stream of a store.
#[derive(Debug, Args)]
pub struct StreamName {
    /// A topic with streams=on.
    pub store: String,
    /// Name of the stream, which is the key of its events.
    pub stream: String,
}

/// `quipu stream append`.
#[derive(Debug, Args)]
pub struct AppendArgs {
    #[command(flatten)]
    pub name: StreamName,
    /// The events. If there is none, or only `-`, one is read per line from standard input.
    pub events: Vec<String>,
    /// Type of every event, as for `quipu pub`.
    #[arg(long = "type", value_name = "TYPE")]
    pub event_type: Option<String>,
    /// The condition: any, no-stream, exists, or the revision of the stream's last event.
    #[arg(long, value_name = "HEAD", default_value = "any")]
    pub expect: Expected,
    /// Id of the first event; the next get ID.2, ID.3 and so on. Repeating the command then stores
    /// nothing twice. Default: new ids.
    #[arg(long)]
    pub id: Option<String>,
    /// Tenant of every event.
    #[arg(long)]
    pub tenant: Option<String>,
    /// A header, name=value; may be repeated.
    #[arg(short = 'H', long = "header", value_name = "NAME=VALUE")]
    pub headers: Vec<String>,
    /// Store the bytes as they are, even if the store has a schema.
    #[arg(long)]
    pub no_encode: bool,
}
